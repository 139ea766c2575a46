"""MOVE to a database of another shard, which runs in steps."""

from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from tests.e2e.log.stage import PATIENT, at_level, is_error
from tests.kit.cluster import running_cluster
from tests.kit.faults import Cuts, both_ways
from tests.kit.nodes import wait_for

MEMBERS = [f"m{number}" for number in range(600)]


@pytest.fixture(scope="module")
def cluster():
    with running_cluster({"dc1": {"r1": "oo", "r2": "o"}}, replication="log", **PATIENT) as running:
        running.wait_leading()
        yield running


def keys_of_other_shard(cluster, prefix):
    (node,) = (one for one in cluster.nodes if one not in cluster.owners(b"k", database=1))
    return [cluster.key_of(node, f"{prefix}{number}") for number in range(12)]


def test_a_key_that_is_about_to_expire_gives_no_error(cluster):
    with at_level(cluster.nodes[0], "DC_QUORUM") as client:
        for key in keys_of_other_shard(cluster, "expiring"):
            assert client.call("SET", key, 1, "PX", 45) == b"OK"
            assert client.call("MOVE", key, 1) in (0, 1)
            assert client.call("EXISTS", key) == 0


def test_a_large_set_is_copied_again_after_a_write(cluster):
    with at_level(cluster.nodes[0], "DC_QUORUM") as mover, at_level(cluster.nodes[1], "DC_QUORUM") as writer:
        keys, left = keys_of_other_shard(cluster, "set"), {}
        for number, key in enumerate(keys):
            assert mover.call("SADD", key, *MEMBERS) == len(MEMBERS)
            mover.send("MOVE", key, 1)
            for _ in range(number % 4):
                writer.call("SCARD", key)
            assert (writer.call("SADD", key, "new"), mover.reply()) == (1, 1)
            left[key] = mover.call("SCARD", key)
        assert mover.call("SELECT", 1) == b"OK"
        assert {mover.call("SCARD", key) + left[key] for key in keys} == {len(MEMBERS) + 1}


def test_move_reports_no_success_for_a_job_that_was_popped(cluster):
    with at_level(cluster.nodes[0], "DC_QUORUM") as mover, at_level(cluster.nodes[1], "DC_QUORUM") as worker:
        for number, key in enumerate(keys_of_other_shard(cluster, "job")):
            assert mover.call("RPUSH", key, "job") == 1
            mover.send("MOVE", key, 1)
            for _ in range(number % 6):
                worker.call("LLEN", key)
            job, reply = worker.call("LPOP", key), mover.reply()
            assert reply == 0 or is_error(reply, "both databases") if job else reply == 1


@pytest.mark.parametrize("is_unreachable", [False, True])
def test_move_does_not_lose_a_set_in_another_outbox(is_unreachable):
    if not (cuts := Cuts()).is_usable:
        pytest.skip("nftables cannot be used")
    layout, conf = {"dc1": {"r1": "ooo", "r2": "o"}}, {"peer_silence_ms": 2000 if is_unreachable else 20_000}
    with running_cluster(layout, replication="log", timeout=60_000, **conf) as cluster, ThreadPoolExecutor() as pool:
        cluster.wait_leading()
        owner, other = (one for one in cluster.nodes if one not in cluster.owners(b"k", database=1))
        key = cluster.key_of(owner, "k")
        with at_level(other, "DC_ONE") as setter, at_level(owner, "DC_ONE") as mover:
            assert setter.call("INCR", key) == 1
            try:
                cuts.cut(both_ways([other], [one for one in cluster.nodes if one is not other]))
                assert setter.call("SET", key, 10) == b"OK"
                moving = pool.submit(lambda: (mover.call("MOVE", key, 1), mover.call("INCR", key)))
                wait([moving], timeout=60 if is_unreachable else 0.5)
            finally:
                cuts.remove()
            assert moving.result() == (1, 1)
            wait_for(lambda: setter.call("APPEND", key, "") == 1, 60, "the end of the outbox")
            if is_unreachable:
                files = (Path(str(one.conf["data_dir"]), "set-aside") for one in cluster.nodes)
                assert any(one.exists() and b"\r\n10\r\n" in one.read_bytes() for one in files)
            else:
                assert (mover.call("SELECT", 1), mover.call("GET", key)) == (b"OK", b"10")


@pytest.mark.parametrize("deadline_ms", [1 << 42, (1 << 63) - 1])
def test_move_and_copy_keep_the_deadline(cluster, deadline_ms):
    with at_level(cluster.nodes[0], "DC_QUORUM") as client:
        keys = keys_of_other_shard(cluster, f"until{deadline_ms}")
        for key in keys:
            assert client.call("SET", key, 1, "PXAT", deadline_ms) == b"OK"
            assert (client.call("COPY", key, key + b"copy", "DB", 1), client.call("MOVE", key, 1)) == (1, 1)
        assert client.call("SELECT", 1) == b"OK"
        assert {client.call("PEXPIRETIME", key + suffix) for key in keys for suffix in (b"", b"copy")} == {deadline_ms}
