"""Keys of every type damaged behind the nodes' back in one rack's datastore: deleted, changed, extra.

    10,000 of 110,000 keys          `dynomite-mp repair` at another rack's node finds and mends all: time and traffic
    200 keys more                   a quorum read of each, with read repair on: time until its replicas are equal

Afterwards every replica of every key is compared by the script itself.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from tests.kit.cluster import Cluster, many, rest, running_cluster, set_level
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.damaged_keys import compare, damage_of, run_all, value_of

TOPIC = "lost"
TITLE = "8: 10,000 keys damaged in one rack's datastore: comparison mends all; a quorum read mends at once"
READ_MENDS_WITHIN_S = 2.0


def damaged_key(number: int) -> bytes:
    return (b"extra:%d" if number // 6 % 3 == 2 else b"key:%d") % number


def main(argv: Sequence[str]) -> int:
    short = options(argv, TITLE).short
    keys, damaged, read = (3000, 300, 30) if short else (100_000, 10_000, 200)
    findings = Findings()
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
        asked, victim = cluster.nodes[0], cluster.nodes[1]
        started = time.monotonic()
        with asked.connect(timeout_s=30) as client:
            run_all(client, (value_of(number) for number in range(keys)))
        cluster.wait_quiet(60)
        print(f"{keys} keys of six types written in {time.monotonic() - started:.1f} s")
        compare(findings, cluster, asked, keys, 0)
        step = keys // damaged
        with victim.store() as store:
            run_all(store, (words for n in range(damaged) for words in damage_of(n * step)))
        compare(findings, cluster, asked, keys, damaged)
        check_reads(findings, cluster, asked, victim, list(range(0, 6 * read, 6)))
    return findings.code


def check_reads(findings: Findings, cluster: Cluster, asked: Node, victim: Node, numbers: Sequence[int]) -> None:
    """Strings damaged at one replica, then read at quorum through another rack's node."""
    set_level(cluster.nodes, "DC_QUORUM")
    for node in cluster.nodes:
        rest(node, "/read_repairs/enable")
    with victim.store() as store:
        for number in numbers:
            store.call("SET", b"key:%d" % number, "damaged")
        started = time.monotonic()
        with asked.connect() as client:
            replies = [client.call("GET", b"key:%d" % number) for number in numbers]
        read_s = time.monotonic() - started
        right = [b"value of %d" % number for number in numbers]
        commands = [(b"GET", b"key:%d" % number) for number in numbers]
        late = ""
        try:
            wait_for(lambda: many(store, commands) == right, 10, "all read keys mended", poll_s=0.02)
        except AssertionError as error:
            late = str(error)[:200]
        mended_s = time.monotonic() - started
    findings.check(
        replies == right and not late and mended_s - read_s <= READ_MENDS_WITHIN_S,
        f"{len(numbers)} damaged keys read at DC_QUORUM: {sum(a == b for a, b in zip(replies, right, strict=True))} "
        f"right replies in {read_s:.2f} s, all mended {mended_s - read_s:.2f} s after the last one {late}",
    )
