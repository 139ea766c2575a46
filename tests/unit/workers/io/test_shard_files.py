"""The small files of a replica."""

from dynomite_mp.workers.io.log.files import ShardFiles


def test_progress_is_reported_after_each_sync_of_a_saved_file(tmp_path):
    contents = []
    files = ShardFiles(tmp_path, on_synced=lambda: contents.append(files.load("ballot")))
    files.save("ballot", b"vote", sync=True)
    assert contents == [None, b"vote"]
