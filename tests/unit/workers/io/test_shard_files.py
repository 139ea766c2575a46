"""The small files of a replica."""

from dynomite_mp import checked_files
from dynomite_mp.atomic_file import reporting_syncs
from dynomite_mp.workers.io.log.files import ShardFiles


def test_progress_is_reported_after_each_sync_of_a_saved_file(tmp_path):
    contents = []
    files = ShardFiles(tmp_path)
    with reporting_syncs(lambda: contents.append(files.load("ballot"))):
        files.save("ballot", b"vote", sync=True)
    assert contents == [None, b"vote"]


def test_progress_is_reported_after_each_sync_of_a_file_with_a_second_copy(tmp_path):
    reports = []
    with reporting_syncs(lambda: reports.append(True)):
        checked_files.write(tmp_path / "cluster-map.json", {})
    assert len(reports) == 4
