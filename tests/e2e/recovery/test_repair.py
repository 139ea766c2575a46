"""Replicas damaged behind the nodes' back: the comparison finds and repairs every such key."""

import json

from tests.kit.cluster import running_cluster
from tests.kit.nodes import Node, Resp

KEYS = 300


def filled(client: Resp) -> None:
    """Values of every type; all the same at all replicas."""
    commands: list[tuple[str | int, ...]] = []
    for n in range(KEYS):
        commands += [
            ("SET", f"string{n}", n),
            ("RPUSH", f"list{n}", n, 2, 3),
            ("HSET", f"hash{n}", "field", n, "other", 2),
            ("ZADD", f"zset{n}", 1.5, "a", n, "b"),
            ("SADD", f"set{n}", 1, "two", n),
            ("XADD", f"stream{n}", "1-1", "field", n),
            ("PEXPIREAT", f"list{n}", 4_000_000_000_000),
        ]
    for words in commands:
        client.send(*words)
    for words in commands:
        reply = client.reply()
        assert not isinstance(reply, Exception), (words, reply)


def damaged(store: Resp) -> int:
    """Deleted, changed, extra, and with another expiry; how many."""
    commands: list[tuple[str | int, ...]] = []
    for n in range(10):
        commands += [
            ("DEL", f"string{n}"),
            ("SET", f"string{n + 10}", "changed"),
            ("SET", f"extra{n}", n),
            ("RPUSH", f"list{n}", "more"),
            ("PEXPIREAT", f"list{n + 10}", 4_000_000_100_000),
            ("HSET", f"hash{n}", "field", "changed"),
            ("ZADD", f"zset{n}", 1.6, "a"),
            ("SREM", f"set{n}", "two"),
            ("XADD", f"stream{n}", "1-2", "field", n),
        ]
    for words in commands:
        reply = store.call(*words)
        assert not isinstance(reply, Exception), (words, reply)
    return len(commands)


def compared(node: Node) -> dict[str, object]:
    done = node.command("repair", "--conf", str(node.conf_path), "--json")
    assert done.stdout, done.stderr
    row = json.loads(done.stdout)
    assert (done.returncode == 0) == (row["keys_mended"] == row["keys_differing"] and row["state"] == "done")
    return dict(row)


def test_comparison_finds_and_repairs_what_was_damaged() -> None:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
        with cluster.nodes[0].connect() as client:
            filled(client)
        cluster.wait_quiet()
        row = compared(cluster.nodes[0])
        assert (row["keys_differing"], row["keys_compared"], row["peers_done"]) == (0, 2 * 6 * KEYS, 2), row
        with cluster.nodes[2].store() as store:
            count = damaged(store)
        row = compared(cluster.nodes[0])
        assert (row["keys_differing"], row["keys_mended"]) == (count, count), row
        assert cluster.replica_problems() == []
