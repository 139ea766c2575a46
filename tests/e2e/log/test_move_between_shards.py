"""MOVE to a database of another shard, which runs in steps."""

import pytest

from tests.e2e.log.stage import PATIENT, at_level, is_error
from tests.kit.cluster import running_cluster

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
