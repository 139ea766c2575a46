"""Scripts that do not end by themselves: a client ends them through any node, and hears what became of its own."""

from collections.abc import Iterator

import hiredis
import pytest

from tests.kit.cluster import Cluster, running_cluster
from tests.kit.nodes import wait_for

ENDLESS = "while true do end"
BUSY = ("CONFIG", "SET", "busy-reply-threshold", 100)


@pytest.fixture(scope="module", params=[{"r1": "o"}, {"r1": "oo", "r2": "oo"}], ids=["alone", "cluster"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with running_cluster({"dc1": request.param}, timeout=1000) as running:
        for node in running.nodes:
            with node.store() as store:
                assert store.call(*BUSY) == b"OK"
        yield running


def test_any_node_ends_a_script(cluster: Cluster) -> None:
    waiting, *others = (node.connect(timeout_s=15) for node in (cluster.nodes[0], *cluster.nodes))
    assert str(waiting.call("SCRIPT", "KILL")).startswith("NOTBUSY")
    for other in others:
        waiting.send("EVAL", ENDLESS, 1, "k")
        wait_for(lambda other=other: other.call("SCRIPT", "KILL") == b"OK", 10, "the script to be ended")
        assert isinstance(waiting.reply(), hiredis.ReplyError)
        assert waiting.call("SET", "k", 1) == b"OK"


def test_who_waits_for_one_is_told_that_its_outcome_is_unknown(cluster: Cluster) -> None:
    client, other = cluster.nodes[0].connect(timeout_s=15), cluster.nodes[-1].connect(timeout_s=15)
    assert "outcome unknown" in str(client.call("EVAL", ENDLESS, 1, "k"))
    wait_for(lambda: other.call("SCRIPT", "KILL") == b"OK", 10, "the script to be ended")
    wait_for(lambda: client.call("SET", "k", 1) == b"OK", 10, "the datastore to be free")


@pytest.mark.parametrize("cluster", [{"r1": "o"}], ids=["alone"], indirect=True)
def test_clients_of_a_lone_node_hear_that_it_is_busy(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with node.connect(15) as waiting, node.connect(15) as other, node.connect(15) as queuing:
        assert [queuing.call("MULTI"), queuing.call("SET", "half", 1)] == [b"OK", b"QUEUED"]
        waiting.call("FUNCTION", "LOAD", f"#!lua name=long\nredis.register_function('spin', function() {ENDLESS} end)")
        waiting.send("FCALL", "spin", 0)
        wait_for(lambda: str(other.call("PING")).startswith("BUSY"), 10, "BUSY")
        assert str(other.call("SET", "half", 2)).startswith("BUSY")
        assert b"running_script" in other.call("FUNCTION", "STATS")
        assert str(queuing.call("EXEC")).startswith("EXECABORT Transaction discarded because of: BUSY")
        assert other.call("FUNCTION", "KILL") == b"OK"
        wait_for(lambda: other.call("PING") == b"PONG", 10, "the datastore to be free")
        assert queuing.call("GET", "half") is None


def test_a_function_is_ended_as_a_function(cluster: Cluster) -> None:
    with cluster.nodes[0].connect(15) as waiting, cluster.nodes[-1].connect(15) as other:
        library = f"#!lua name=long\nredis.register_function('spin', function() {ENDLESS} end)"
        assert waiting.call("FUNCTION", "LOAD", "REPLACE", library) == b"long"
        assert "outcome unknown" in str(waiting.call("FCALL", "spin", 1, "k"))
        assert "FUNCTION KILL" in str(other.call("SCRIPT", "KILL"))
        assert other.call("FUNCTION", "KILL") == b"OK"
        wait_for(lambda: other.call("SET", "k", 1) == b"OK", 10, "the datastore to be free")
