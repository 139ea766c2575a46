"""Clusters that run the replication log, and the faults that these tests inject."""

import contextlib
import random
from collections.abc import Iterator
from typing import Any

import hiredis
import pytest

from tests.kit.cluster import LAYOUTS, Cluster, counters_of, roles
from tests.kit.faults import FAULTS, Stage, running_stage
from tests.kit.nodes import Node, Resp, wait_for

PATIENT = {"peer_silence_ms": 5000, "timeout": 30_000}
"""A busy machine causes no election. A process that ends is still noticed at once."""


@contextlib.contextmanager
def log_stage(layout: str = "1x3", **conf: Any) -> Iterator[Stage]:
    with running_stage(LAYOUTS[layout], **{"replication": "log", **conf}) as stage:
        stage.cluster.wait_leading()
        yield stage
        for node in stage.cluster.nodes:
            before, found, after = node.log().partition("Traceback")
            assert not found, before[-2000:] + found + after[:4000]


@contextlib.contextmanager
def fault(stage: Stage, name: str, victim: Node) -> Iterator[None]:
    """Keep the fault in effect during the block, and wait until restarted nodes accept clients again."""
    if not stage.allows(name):
        pytest.skip(f"the fault {name} needs root and nftables")
    strike = FAULTS[name](stage, victim, random.Random(0))
    try:
        yield
    finally:
        strike.heal()
    for node in strike.restarted:
        node.wait_ready()


def leader_first(cluster: Cluster, key: bytes = b"k") -> list[Node]:
    leader = cluster.leader_of(key)
    return [leader, *(node for node in cluster.owners(key) if node is not leader)]


def wait_role(node: Node, role: str) -> None:
    wait_for(lambda: set(roles(node)) == {role}, 30, f"{node} to be {role}")


def at_level(node: Node, level: str) -> Resp:
    client = node.connect(30)
    assert client.call("dyno_config:conn_consistency", level) == b"OK"
    return client


def stored(node: Node, *words: Any) -> Any:
    """Run a command at the node's datastore itself."""
    with node.store() as store:
        return store.call(*words)


def total(cluster: Cluster, counter: str) -> int:
    return sum(counters_of(node)[counter] for node in cluster.nodes)


def is_error(reply: Any, text: str = "") -> bool:
    return isinstance(reply, hiredis.ReplyError) and text in str(reply)
