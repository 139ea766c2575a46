"""Valkey writes some commands wrongly to its append-only file. No replica loses them at a restart."""

from tests.e2e.log.stage import PATIENT, log_stage, stored
from tests.kit.nodes import wait_for
from tests.kit.rdb_values import servers
from tests.kit.scenarios import differential

SCRIPT = "return redis.call(unpack(ARGV))"


def test_their_values_survive_a_restart_of_all_nodes(tmp_path, monkeypatch):
    binary = next(one for one in servers() if differential.knows(one, b"delifeq"))
    (tmp_path / "valkey-server").symlink_to(binary)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        nodes = stage.cluster.nodes
        with nodes[0].connect(30) as client:
            for line in (
                "HSETEX nx FNX EX 900 FIELDS 1 f 1", "SET k get", "SET k new IFEQ get GET",
                "HSETEX h EX 900 FIELDS 1 f 1", "RENAME h fields", "HINCRBY fields f 1", "MSETEX 1 m v EX 900 EX 800",
            ):  # fmt: skip
                assert not isinstance(client.call(*line.split()), Exception), line
            assert client.call("EVAL", SCRIPT, 1, "h", "HSETEX", "h", "EX", 900, "EX", 800, "FIELDS", 1, "f", 3) == 1
            assert client.call("WAIT", 2, 30_000) == 2
        for node in nodes:
            node.stop()
        stage.cluster.start()

        def values(node):
            return [stored(node, "HGET", key, "f") for key in ("nx", "fields", "h")] + stored(node, "MGET", "k", "m")

        wait_for(lambda: all(values(node) == [b"1", b"2", b"3", b"new", b"v"] for node in nodes), 30)
