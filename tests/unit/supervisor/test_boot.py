"""What a node notices before its first fork."""

from dynomite_mp.config.reading import build
from dynomite_mp.node.identity import NodeIdentity
from dynomite_mp.supervisor.boot import warn_of_former_data_dir


def test_a_node_warns_if_its_default_data_dir_has_got_another_name(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path))
    base = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}
    former = build(base).data_dir
    former.mkdir()
    NodeIdentity.next(former)
    moved, renamed = {"dyn_listen": "127.0.0.1:8100"}, {"rack": "other"}
    for changes, warns in ({}, False), (moved, True), (renamed, True), (moved | renamed, False):
        caplog.clear()
        warn_of_former_data_dir(build(base | changes))
        assert (str(former) in caplog.text) == warns
