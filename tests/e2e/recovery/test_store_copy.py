"""A datastore that has lost many keys gets the whole content of another one, and what is written meanwhile, once."""

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kit.cluster import Cluster, is_normal, lead_first, many, running_cluster
from tests.kit.nodes import Node, Resp, wait_for

KEYS = 30_000
FILL = "for number = 1, tonumber(ARGV[1]) do redis.call('SET', 'fill:' .. number, number) end"
COUNTERS = 50
ROUNDS = 40


def counts(store: Resp) -> list[int]:
    return [int(value) for value in store.call("MGET", *(f"count:{number}" for number in range(COUNTERS)))]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """With many keys, in three datastores that keep nothing."""
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, datastore_persistence="none") as made:
        for node in made.nodes:
            with node.store() as store:
                assert store.call("EVAL", FILL, 0, KEYS) is None
        yield made


def lose_datastore(victim: Node, other: Node) -> None:
    """While a client counts through the other node; every increment is there afterwards, once."""
    sent = 0
    with other.connect() as client:

        def count() -> None:
            nonlocal sent
            sent += 1
            for number in range(COUNTERS):
                client.send("INCR", f"count:{number}")
            assert [client.reply() for _ in range(COUNTERS)] == [sent] * COUNTERS

        count()
        os.kill(victim.pid_of("datastore"), signal.SIGKILL)

        def is_back() -> bool:
            count()
            return "warm-up is done" in victim.log() and is_normal(victim)

        wait_for(is_back, 60, "the datastore to be filled")
        count()
    with victim.store() as store:
        wait_for(lambda: counts(store) == [sent] * COUNTERS, 20, "every increment, once")
        assert store.call("DBSIZE") >= KEYS + COUNTERS


def lenders(cluster: Cluster) -> int:
    return sum("another node copies this node's datastore" in node.log() for node in cluster.nodes)


def test_it_is_copied_by_the_datastores_own_replication(cluster: Cluster) -> None:
    lead, _other, victim = lead_first(cluster.nodes)
    lose_datastore(victim, lead)
    assert lenders(cluster) == 1
    left = [path.name for path in Path(str(victim.conf["data_dir"])).rglob("*.rdb")]
    assert left == []  # the datastore keeps nothing, and would load it at its next start


def test_keys_of_several_owners_come_out_of_their_snapshots() -> None:
    with running_cluster({"dc1": {"r1": "o", "r2": "oo", "r3": "oo"}}) as cluster:
        victim, other = cluster.nodes[0], cluster.nodes[1]
        with other.connect(timeout_s=30) as client:
            many(client, [(b"SET", b"fill:%d" % number, b"%d" % number) for number in range(KEYS)])
        with victim.store() as store:
            wait_for(lambda: store.call("DBSIZE") == KEYS, 20, "all keys in the first rack")
        lose_datastore(victim, other)
        assert lenders(cluster) == 2


def test_what_it_had_missed_before_is_not_sent_again(cluster: Cluster) -> None:
    lead, _other, victim = lead_first(cluster.nodes)
    victim.stop()
    with lead.connect() as client:
        for _ in range(ROUNDS):
            many(client, [(b"INCR", b"count:%d" % number) for number in range(COUNTERS)])
    before = len(victim.log())
    victim.start()
    wait_for(lambda: is_normal(victim), 60, "the node to be whole")
    with victim.store() as store:
        assert counts(store) == [ROUNDS] * COUNTERS
    log = victim.log()[before:]
    assert "warm-up is done" in log
    kept = [int(number) for number in re.findall(r"(\d+) writes are kept for this node", log)]
    assert max(kept, default=0) < ROUNDS * COUNTERS
