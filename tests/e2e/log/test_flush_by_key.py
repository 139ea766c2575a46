"""With several datacenters, a flush lists the keys, so it waits for the SETs in the outboxes of other nodes."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.e2e.log.stage import at_level, fault
from tests.kit.cluster import many, primary_first
from tests.kit.faults import running_stage

LAYOUT = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}
FLUSH = "return redis.call('flushdb')"
LIBRARY = f"#!lua name=flushes\nredis.register_function('flush', function() {FLUSH} end)"
CALLS = {
    "script": [("EVAL", FLUSH, 0)],
    "argument": [("EVAL", "return redis.call(ARGV[1])", 1, "other", "FLUSHALL")],
    "function": [("FCALL", "flush", 0)],
    "transaction": [("MULTI",), ("EVAL", FLUSH, 0), ("EXEC",)],
    "restricted": [("AUTH", "app", "secret"), ("EVAL", FLUSH, 0)],
    "restricted transaction": [("AUTH", "app", "secret"), ("MULTI",), ("EVAL", FLUSH, 0), ("EXEC",)],
}


@pytest.fixture(scope="module")
def stage():
    with running_stage(LAYOUT, replication="log", peer_silence_ms=20_000, timeout=25_000) as running:
        if not running.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        running.cluster.wait_leading()
        node = running.cluster.nodes[0]
        assert node.call("FUNCTION", "LOAD", LIBRARY) == b"flushes"
        assert node.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-debug") == b"OK"
        yield running


@pytest.mark.parametrize("call", CALLS)
def test_a_script_flushes_a_new_key_in_another_outbox(stage, call):
    leader, follower = primary_first(stage.cluster.nodes[:2])
    with at_level(follower, "DC_ONE") as setter, at_level(leader, "DC_ONE") as client, ThreadPoolExecutor() as pool:
        with fault(stage, "partition", follower):
            assert setter.call("SET", "new", 10) == b"OK"
            wait([running := pool.submit(many, client, CALLS[call])], timeout=0.3)
        assert running.result()[-1] in (b"OK", [b"OK"])
        assert setter.call("GETDEL", "new") is None


def test_a_wait_that_times_out_says_so_and_executes_nothing():
    with running_stage(LAYOUT, replication="log", peer_silence_ms=20_000, timeout=2000) as own:
        if not own.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        own.cluster.wait_leading()
        leader, follower = primary_first(own.cluster.nodes[:2])
        assert leader.call("INCR", "kept") == 1

        def last_reply(commands):
            with at_level(leader, "DC_ONE") as client:
                return str(many(client, commands)[-1])

        with fault(own, "partition", follower), ThreadPoolExecutor() as pool:
            for reply in pool.map(last_reply, [[("FLUSHDB",)], [("FLUSHALL",)], CALLS["script"], CALLS["transaction"]]):
                assert "timed out waiting for earlier SETs to reach their leader, and nothing was executed" in reply
        assert leader.call("GET", "kept") == b"1"
