"""Counts the requests that nodes forward because a client did not send them to the owner of the key."""

from __future__ import annotations

import contextlib
import random
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any

from tests.kit.cluster import Cluster, counters_of, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, wait_for


@contextlib.contextmanager
def with_slots(layout: Any) -> Iterator[Cluster]:
    def by_slots(nodes: list[Node]) -> None:
        for node in nodes:
            node.conf["tokens"] = str(int(str(node.conf["tokens"])) >> 18)
        for node in nodes:
            seeds = (seed.rpartition(":") for seed in node.conf["dyn_seeds"])
            node.conf["dyn_seeds"] = [f"{head}:{int(token) >> 18}" for head, _, token in seeds]

    with running_cluster(layout, prepare=by_slots, hash="redis_slot", hash_tag='"{}"', cluster_mode="slots") as cluster:
        yield cluster


def mixed(client: Any, operations: int, is_split: bool = True) -> None:
    source = random.Random(1)
    for number in range(operations // 8):
        key, *keys = (f"k{source.randrange(10_000)}" for _ in range(6))
        assert client.set(key, number) and client.get(key) == b"%d" % number
        assert client.incr(f"n{key}") > 0 and client.hset(f"h{key}", "f", number) >= 0
        client.expire(f"h{key}", 1000), client.delete(*keys)
        if is_split:
            assert client.mset(dict.fromkeys(keys, 1)) and client.mget(keys) == [b"1"] * 5
        else:
            assert client.exists(*keys) == 0 and client.ttl(f"h{key}") > 0


def hops(cluster: Cluster, work: Callable[[], object]) -> tuple[int, set[str]]:
    """Requests that were handed on, and the racks to which the client has sent more than its questions."""
    before = [counters_of(node) for node in cluster.nodes]
    work()
    grown = [
        {name: now - was[name] for name, now in counters_of(node).items()}
        for node, was in zip(cluster.nodes, before, strict=True)
    ]
    asked = [one["client_read_requests"] + one["client_write_requests"] for one in grown]
    racks = {
        str(node.conf["rack"]) for node, count in zip(cluster.nodes, asked, strict=True) if count > sum(asked) / 10
    }
    return sum(one["forwarded_requests"] for one in grown), racks


def left_out_after_s(cluster: Cluster) -> float:
    asked, victim = cluster.nodes[:2]
    with asked.connect() as client:
        signal_all(victim.processes(), signal.SIGKILL)
        killed_s = time.monotonic()
        wait_for(lambda: victim.host.encode() + b":" not in client.call("CLUSTER", "NODES"), 10, poll_s=0.002)
    return time.monotonic() - killed_s
