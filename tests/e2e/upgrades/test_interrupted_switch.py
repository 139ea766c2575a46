"""A node is lost for good in the middle of the switch from fan-out to the log."""

from pathlib import Path

from dynomite_mp.compat import stored_phase
from dynomite_mp.compat.switch import Phase
from tests.kit.cluster import rest, running_cluster
from tests.kit.nodes import wait_for


def test_a_forced_election_ends_the_switch_without_the_lost_node():
    layout = {"dc": {"a": "o", "b": "o", "c": "o"}}
    with running_cluster(layout, replication="fanout", datastore_persistence="aof_everysec") as cluster:
        drained, other, lost = cluster.nodes
        assert drained.call("SET", "old", "1") == b"OK"
        cluster.wait_equal()
        for node in cluster.nodes:
            node.stop()
        other.conf["replication"] = drained.conf["replication"] = "log"
        other.start()
        assert "no replication log" in rest(other, "/election/force")  # the absent nodes may be pinned

        stored_phase.write(Path(str(drained.conf["data_dir"])), Phase.DRAINED)
        drained.start(wait=False)
        wait_for(lambda: "does not allow" in str(other.call("SET", "new", "1")), 30, "refused writes")
        wait_for(lambda: "middle of the switch" in other.status()["fanout_reason"], 30, "the reason")
        assert "OK" in rest(other, "/election/force")
        wait_for(lambda: all(node.status()["replication"] == "log" for node in (other, drained)), 30, "the log")
        order = "recover", "--lost", str(lost.conf["dyn_listen"]), "--yes", "--conf", str(other.write_conf())
        wait_for(lambda: other.command(*order, timeout_s=60).returncode == 0, 30, "the declaration")
        for node in (other, drained):
            wait_for(lambda node=node: node.call("SET", "new", "2") == b"OK", 30, "a write")
        cluster.leader_of(b"new")
        for node in (other, drained):
            wait_for(lambda node=node: node.call("MGET", "old", "new") == [b"1", b"2"], 30, "both keys")
