"""Migrates a cluster of Netflix Dynomite, one node at a time, while clients write.

Each node is replaced by one of ours at the same address and in front of the same Redis. After the last one, the cluster
must switch to the log by itself, and every replica must hold every acknowledged key.

While nodes are replaced, clients write only through a node of ours: Netflix Dynomite keeps no hints, so a replica that
is away never gets what was written through it.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.kit.c_node import CNode, c_binary
from tests.kit.cluster import LAYOUTS, Cluster, contents, is_in_sync, many, running_cluster
from tests.kit.nodes import STORE_PORT, Node, Resp, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.releases import is_ready

TOPIC = "cluster"
TITLE = "after the last node of Netflix Dynomite is replaced, the cluster switches to the log and keeps all keys"
KEYS = 200  # of each kind, through each node
REST_S = 0.005


def fill(node: Node, prefix: bytes) -> None:
    commands = [
        command
        for key in (b"%s:%d" % (prefix, number) for number in range(KEYS))
        for command in (
            (b"SET", key + b":string", key),
            (b"SETEX", key + b":expiring", b"86400", key),
            (b"INCR", key + b":counter"),
            (b"RPUSH", key + b":list", b"a", b"b"),
            (b"HSET", key + b":hash", b"field", key),
            (b"SADD", key + b":set", b"a", b"b"),
            (b"ZADD", key + b":zset", b"1", b"a"),
        )
    ]
    with node.connect(30) as client:
        errors = [reply for reply in many(client, commands) if isinstance(reply, Exception)]
    assert not errors, f"{node}: {errors[:3]}"


def values(node: Node, prefix: bytes) -> dict[bytes, tuple[object, bool]]:
    """Return each value of the node's datastore, and whether it expires."""
    return {key: (value, at_ms > 0) for key, (value, at_ms) in contents(node, prefix).items()}


@contextlib.contextmanager
def writing(node: Node, acknowledged: list[bytes], errors: list[str]) -> Iterator[None]:
    """Set new keys through the node while the block runs."""
    is_over = threading.Event()

    def write() -> None:
        with node.connect(30) as client:
            for key in (b"during:%d" % number for number in itertools.count()):
                if (reply := client.call("SET", key, key)) == b"OK":
                    acknowledged.append(key)
                else:
                    errors.append(str(reply))
                if is_over.wait(REST_S):
                    return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            is_over.set()
        writer.result()


def replace(old: CNode, stack: contextlib.ExitStack) -> Node:
    """The datastore keeps running."""
    old.kill()
    new = Node(old.host, old.directory, **old.conf)
    new.store = functools.partial(Resp, old.host, STORE_PORT)
    stack.callback(new.destroy)
    new.start(timeout_s=60)
    wait_for(lambda: is_ready(new), 60, f"{new} to be NORMAL")
    return new


def migrate(layout: str, findings: Findings) -> None:
    of_c = {name: {rack: "c" * len(kinds) for rack, kinds in racks.items()} for name, racks in LAYOUTS[layout].items()}
    acknowledged: list[bytes] = []
    errors: list[str] = []
    with running_cluster(of_c) as netflix, contextlib.ExitStack() as stack:
        for node in netflix.nodes:
            fill(node, b"before:" + node.host.encode())
        netflix.wait_equal()
        before = [values(node, b"before:") for node in netflix.nodes]
        first, *others = netflix.of_c
        ours = [replace(first, stack)]
        with writing(ours[0], acknowledged, errors):
            ours += [replace(node, stack) for node in others]
            wait_for(lambda: all(map(is_in_sync, ours)), 60, "the switch to the log")
            count = len(acknowledged)
            wait_for(lambda: len(acknowledged) > count + KEYS, 60, "writes through the log")
        cluster = Cluster(ours)
        cluster.wait_equal()
        findings.check(
            [values(node, b"before:") for node in ours] == before,
            f"{layout}: all nodes run the log; {sum(map(len, before))} copies of keys from before are compared",
        )
        held = {node: values(node, b"during:") for node in ours}
        lost = [key for key in acknowledged if any(key not in held[node] for node in cluster.owners(key))]
        findings.check(
            not lost,
            f"{layout}: {len(lost)} of {len(acknowledged)} keys from the migration are missing at a replica; "
            f"{len(errors)} errors {errors[:1]}",
        )
        findings.check(not any("Traceback" in node.log() for node in ours), "no defect in the nodes' logs")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="cluster_migration", description=TITLE)
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=["1x3", "3x2", "2x2"])
    parser.add_argument("--short", action="store_const", dest="layout", const=["1x3"])
    options, findings = parser.parse_args(list(argv)), Findings()
    if c_binary() is None:
        print("DYNOMITE_BIN names no C Dynomite binary")
        return SKIPPED
    for layout in options.layout:
        migrate(layout, findings)
    return findings.code
