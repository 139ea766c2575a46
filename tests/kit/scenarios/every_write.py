"""Sends every write command of the command table to a cluster, and checks that each one reaches every replica.

A write that changes nothing proves nothing. So `effective_writes` first searches a bare server for arguments and
initial values with which the command changes a key.
"""

import contextlib
import itertools
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import hiredis

from dynomite_mp.protocol.redis.commands import COMMANDS
from tests.kit.cluster import Cluster, many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.write_pairs import RequestMaker, Way, written_ways
from tests.kit.load.write_rows import FILLS, LIBRARY, SCRIPT
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.replica_values import differing, whole

Words = tuple[bytes, ...]
KEY, OTHER = b"<key>", b"<other>"
MORE_WAYS = (
    Way("list", "blmove", "key other LEFT RIGHT 1"),
    Way("list", "blmpop", "1 1 key LEFT"),
    Way("list", "blpop", "key 1"),
    Way("list", "brpop", "key 1"),
    Way("list", "brpoplpush", "key other 1"),
    Way("zset", "bzmpop", "1 1 key MIN"),
    Way("zset", "bzpopmax", "key 1"),
    Way("zset", "bzpopmin", "key 1"),
    Way("any", "move", "key 1"),
)
WITHOUT_KEYS = {"flushdb", "function|load", "function|restore", "function|delete", "function|flush"}
NOT_SENT = {"flushall", "swapdb"}  # one would delete the keys of the other clients, and a cluster refuses the other
ATTEMPTS = 400


@dataclass(frozen=True)
class Write:
    """A command that changes KEY or OTHER, once `setup` has run."""

    label: str
    setup: Sequence[Words]
    command: Words


def uncovered() -> set[str]:
    """Return the write commands that a client can send, and that this module does not know."""
    rows = (row for row in COMMANDS if row.access == "write" and not row.refusal and row.tested_by != "between_nodes")
    return {row.name for row in rows} - {way.command for way in (*written_ways(), *MORE_WAYS)} - WITHOUT_KEYS - NOT_SENT


def effective_writes(node: Node) -> list[Write]:
    """Return one write for each way to call a command that the node's datastore knows."""
    assert not uncovered(), f"add these commands to write_rows or MORE_WAYS: {uncovered()}"
    with node.store() as store:
        binary = re.search(rb"executable:(.*)\r", store.call("INFO", "server"))[1].decode()
    with BareStore(binary=binary) as bare, Resp(bare.host, bare.port) as store:
        _load_scripts(store)
        store.call("SET", KEY, "dumped")
        maker = RequestMaker(1, {"": store.call("DUMP", KEY)})
        maker.words |= {"key": lambda: KEY, "other": lambda: OTHER}
        ways = (way for way in (*written_ways(), *MORE_WAYS) if store.call("COMMAND", "INFO", way.command)[0])
        return [_search(store, maker, way) for way in ways]


def _load_scripts(client: Resp) -> None:
    _run(client, [(b"SCRIPT", b"LOAD", SCRIPT.encode()), (b"FUNCTION", b"LOAD", b"REPLACE", _library("pairs"))])


def _library(name: str) -> bytes:
    return (LIBRARY % SCRIPT).replace("pairs", name).encode()


def _setups(kind: str) -> list[list[Words]]:
    lines = FILLS["string" if kind == "any" else kind].encode().split(b"; ")
    key, other = ([tuple(line.replace(b"key", name).split()) for line in lines] for name in (KEY, OTHER))
    more = {
        "string": [(b"SET", KEY, b"1")],
        "hash": [(b"HEXPIRE", KEY, b"4000", b"FIELDS", b"2", b"f0", b"f1")],
        "stream": [(b"XGROUP", b"CREATE", KEY, b"g2", b"0")],
    }
    return [key + other, key, other, [], [*key, (b"EXPIRE", KEY, b"5000")], key + more.get(kind, [])]


def _search(store: Resp, maker: RequestMaker, way: Way) -> Write:
    for setup in itertools.islice(itertools.cycle(_setups(way.kind)), ATTEMPTS):
        many(store, [(b"FLUSHALL",), *setup])
        before = whole(store, KEY), whole(store, OTHER)
        command = (*way.command.upper().encode().split(b"|"), *maker.expand(way.template))
        if not _is_error(many(store, [command])[0]) and (whole(store, KEY), whole(store, OTHER)) != before:
            return Write(f"{way.kind}:{way.label}", setup, command)
    raise AssertionError(f"{way} changed nothing in {ATTEMPTS} attempts")


def _is_error(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError)


def _run(client: Resp, commands: Sequence[Words]) -> None:
    for command, reply in zip(commands, many(client, commands), strict=True):
        assert not _is_error(reply), f"{command!r:.200}: {reply}"


def problems(cluster: Cluster, node: Node, writes: Sequence[Write]) -> Iterator[str]:
    """Send the writes through one node, once for each shard. The cluster needs `hash_tag: "{}"`."""
    tags = {tuple(cluster.owners(tag)): tag for tag in (b"{%d}" % number for number in range(50))}
    with node.connect(60) as client:
        _load_scripts(client)
        for owners, tag in tags.items():
            prefix = b"%b:%b:" % (tag, node.host.encode())
            _run(client, [_named(words, prefix, write) for write in writes for words in write.setup])
            yield from _differences(owners, prefix, f"the setup through {node.host}")
            _run(client, [_named(write.command, prefix, write) for write in writes])
            yield from _differences(owners, prefix, f"the write through {node.host}")
        _writes_without_keys(cluster, client)
    cluster.wait_equal(database=1)  # MOVE


def _named(words: Words, prefix: bytes, write: Write) -> Words:
    return tuple(prefix + write.label.encode() + word if word in (KEY, OTHER) else word for word in words)


def _differences(owners: Sequence[Node], prefix: bytes, after: str) -> Iterator[str]:
    with contextlib.suppress(AssertionError):  # the keys that differ say more
        wait_for(lambda: not differing(owners, prefix), 30, poll_s=0.1)
    for key, difference in differing(owners, prefix).items():
        yield f"after {after}, {key.decode()} differs in its {difference}"


def _writes_without_keys(cluster: Cluster, client: Resp) -> None:
    def held(node: Node) -> tuple[int, int]:
        with node.store() as store:
            libraries, _, keys = many(store, [(b"FUNCTION", b"LIST"), (b"SELECT", b"2"), (b"KEYS", b"flushed")])
        return len(libraries), len(keys)

    def check(command: Words, libraries: int, keys: int = 0) -> None:
        _run(client, [command])
        wanted = [(libraries, keys * (node in cluster.owners(b"", database=2))) for node in cluster.nodes]
        wait_for(lambda: list(map(held, cluster.nodes)) == wanted, 30, f"{command[:2]} at every replica")

    _run(client, [(b"SELECT", b"2")])
    check((b"FUNCTION", b"LOAD", _library("second")), 2)
    dump = client.call("FUNCTION", "DUMP")
    check((b"FUNCTION", b"DELETE", b"second"), 1)
    check((b"FUNCTION", b"RESTORE", dump, b"REPLACE"), 2)
    check((b"FUNCTION", b"FLUSH"), 0)
    check((b"SET", b"flushed", b"1"), 0, keys=1)
    check((b"FLUSHDB",), 0)
