"""When a node stores the values that clients have set for the whole cluster."""

from types import SimpleNamespace

from dynomite_mp import checked_files
from dynomite_mp.workers.io.commands.cluster_values import ClusterValues


def test_a_new_value_is_stored_at_once_and_a_repeated_one_at_the_next_tick(tmp_path):
    broadcasts, path = SimpleNamespace(handlers={}), tmp_path / "values"
    context = SimpleNamespace(broadcasts=broadcasts, command_path=SimpleNamespace(is_first_worker=True))
    values = ClusterValues(context, "libraries", lambda *_: None, path)
    for entry, stored in (((1, b"a"), [1, "a"]), ((2, b"b"), [2, "b"]), ((3, b"b"), [2, "b"])):
        broadcasts.handlers["libraries"]({b"name": entry})
        assert checked_files.read(path)["values"][0][1:] == stored
    values.tick()
    assert checked_files.read(path)["values"][0][1:] == [3, "b"]
