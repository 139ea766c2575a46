"""Damages keys directly in a datastore, and runs a repair."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any

from tests.kit.cluster import Cluster, many
from tests.kit.nodes import Node, Resp
from tests.kit.one_node import Findings

BATCH = 500
Words = tuple[bytes, ...]


def value_of(number: int) -> Words:
    """A key of one of six types."""
    key, text = b"key:%d" % number, b"%d" % number
    return (
        (b"SET", key, b"value of " + text),
        (b"RPUSH", key, b"a", text, b"c"),
        (b"HSET", key, b"field", text, b"other", b"2"),
        (b"ZADD", key, b"1.5", b"a", text, b"b"),
        (b"SADD", key, b"one", text, b"three"),
        (b"XADD", key, b"1-1", b"field", text),
    )[number % 6]


def damage_of(number: int) -> list[Words]:
    """Deleted, changed, or another one where there is none."""
    key = b"key:%d" % number
    return (
        [(b"DEL", key)],
        [(b"DEL", key), (b"SET", key, b"damaged")],
        [(b"SET", b"extra:%d" % number, b"nobody wrote this")],
    )[number // 6 % 3]


def run_all(connection: Resp, commands: Iterator[Words]) -> None:
    batch: list[Words] = []
    for words in commands:
        batch.append(words)
        if len(batch) == BATCH:
            run_batch(connection, batch)
            batch = []
    run_batch(connection, batch)


def run_batch(connection: Resp, batch: Sequence[Words]) -> None:
    for words, reply in zip(batch, many(connection, batch), strict=True):
        if isinstance(reply, Exception):
            raise RuntimeError(f"{words}: {reply}")


def repair(node: Node) -> dict[str, Any]:
    done = node.command("repair", "--conf", str(node.conf_path), "--json", timeout_s=600)
    if not done.stdout:
        raise RuntimeError(done.stderr)
    return dict(json.loads(done.stdout))


def compare(findings: Findings, cluster: Cluster, node: Node, keys: int, damaged: int) -> None:
    """One comparison, and what the script itself sees afterwards."""
    row = repair(node)
    took_s = (row["ended_ms"] - row["started_ms"]) / 1000
    problems = cluster.replica_problems() if damaged else []
    findings.check(
        row["state"] == "done"
        and row["keys_differing"] == row["keys_mended"] == damaged
        and not row["text"]
        and not problems,
        f"{damaged} keys damaged: {row['keys_differing']} found and {row['keys_mended']} mended in {took_s:.1f} s, "
        f"{row['call_bytes'] / 1e6:.2f} MB of comparison for {keys} keys x {row['peers']} replicas; "
        f"{len(problems)} keys differ afterwards {problems[:2]} {row['text']}",
    )
