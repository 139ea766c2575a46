"""What every replica of a chaos run must hold, and does not: the ledgers of all clients against each datastore.

    lost      an acknowledged write, list element or increment is not there, or an older value is
    doubled   a list element twice, a counter above what was ever sent
    wrong     bytes that nobody wrote
    diverged  each replica holds what it may (the outcome of a write was unknown), but not all the same

The load has to pause while this looks. It reads the datastores themselves, so no coordinator hides a replica.
"""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from tests.kit.cluster import many
from tests.kit.load.memcache_client import Text
from tests.kit.load.steady import SteadyLoad
from tests.kit.load.steady_ledger import Entry, Ledger, make_value, sequence_of
from tests.kit.nodes import Node

KINDS = ("lost", "doubled", "wrong", "diverged", "unreadable")


@dataclass(frozen=True)
class Problem:
    kind: str
    host: str
    text: str

    def __str__(self) -> str:
        return f"{self.kind} at {self.host}: {self.text}"


class Books:
    """All ledgers together; `owners(key)`: the nodes that are to hold it."""

    def __init__(self, loads: Sequence[SteadyLoad], owners: Callable[[bytes], Sequence[Node]]) -> None:
        self._ledgers = [client.ledger for load in loads for client in load.clients]
        self._owners = functools.cache(lambda key: {node.host for node in owners(key)})

    def problems(self, nodes: Sequence[Node]) -> list[Problem]:
        """Of every replica, then between them."""
        found: list[Problem] = []
        held: dict[str, dict[bytes, Any]] = {}
        for node in nodes:
            try:
                held[node.host] = self._read(node)
            except OSError as error:
                found.append(Problem("unreadable", node.host, str(error) or type(error).__name__))
        for host, values in held.items():
            found += [Problem(kind, host, text) for kind, text in self._judged(values)]
        if not found:
            found = list(self._diverged(held))
        return found

    def _read(self, node: Node) -> dict[bytes, Any]:
        asked = [pair for ledger in self._ledgers for pair in ledger.reads()]
        asked += [(key, (b"GET", key)) for key in self._shared()]
        asked = [(key, words) for key, words in asked if node.host in self._owners(key)]
        if node.conf.get("data_store") == "memcache":
            with Text(node.runtime_dir / "datastore.sock") as text:
                return dict.fromkeys(keys := [key for key, _ in asked]) | text.get(keys)
        with node.store() as store:
            replies = many(store, [words for _, words in asked])
        return {key: reply for (key, _), reply in zip(asked, replies, strict=True)}

    def _shared(self) -> set[bytes]:
        return {key for ledger in self._ledgers for key in ledger.shared}

    def _judged(self, values: dict[bytes, Any]) -> Iterator[tuple[str, str]]:
        for ledger in self._ledgers:
            for key, entry in ledger.entries.items():
                if key not in ledger.shared and key in values:
                    yield from judged(ledger, key, entry, values[key])
        for key in self._shared() & values.keys():
            entries = [ledger.entries[key] for ledger in self._ledgers]
            least = sum(entry.acknowledged for entry in entries)
            yield from count_judged(key, values[key], least, least + sum(entry.maybe_more for entry in entries))

    def _diverged(self, held: dict[str, dict[bytes, Any]]) -> Iterator[Problem]:
        for key in {key for values in held.values() for key in values}:
            values = {host: _hashable(values[key]) for host, values in held.items() if key in values}
            common, _ = collections.Counter(values.values()).most_common(1)[0]
            for host, value in values.items():
                if value != common:
                    yield Problem("diverged", host, f"{key!r}: {_short(value)}, others {_short(common)}")


def judged(ledger: Ledger, key: bytes, entry: Entry, reply: Any) -> Iterator[tuple[str, str]]:
    if key == ledger.counter:
        yield from count_judged(key, reply, entry.acknowledged, entry.acknowledged + entry.maybe_more)
    elif isinstance(reply, Exception):
        yield "unreadable", f"{key!r}: {reply}"
    elif key == ledger.list:
        yield from list_judged(key, entry, [int(item) for item in reply])
    elif reply is None:
        if entry.acknowledged and not entry.deletes & (entry.unknown | entry.late | {entry.acknowledged}):
            yield "lost", f"{key!r} is not there, write {entry.acknowledged} was acknowledged"
    else:
        sequence = sequence_of(reply)
        if reply != make_value(key, sequence, ledger.value_bytes):
            yield "wrong", f"{key!r} holds {_short(reply)}"
        elif sequence != entry.acknowledged and sequence not in entry.unknown | entry.late:
            kind = "lost" if sequence < entry.acknowledged else "wrong"
            yield kind, f"{key!r} has write {sequence}, acknowledged {entry.acknowledged}, {sorted(entry.unknown)} open"


def count_judged(key: bytes, reply: Any, least: int, most: int) -> Iterator[tuple[str, str]]:
    if isinstance(reply, Exception):
        yield "unreadable", f"{key!r}: {reply}"
        return
    count = int(reply or 0)
    if not least <= count <= most:
        yield "lost" if count < least else "doubled", f"{key!r} is {count}, not {least} to {most}"


def list_judged(key: bytes, entry: Entry, items: list[int]) -> Iterator[tuple[str, str]]:
    held = set(items)
    if len(held) != len(items):
        yield "doubled", f"{key!r} holds {len(items) - len(held)} elements twice"
    if missing := entry.pushed - held:
        yield "lost", f"{key!r} is missing {len(missing)} acknowledged elements, such as {min(missing)}"
    if foreign := held - entry.pushed - entry.unknown:
        yield "wrong", f"{key!r} has {len(foreign)} elements that nobody pushed"


def counted(problems: Sequence[Problem]) -> str:
    """How many of each kind, in one line."""
    kinds = collections.Counter(problem.kind for problem in problems)
    return ", ".join(f"{kinds[kind]} {kind}" for kind in KINDS if kinds[kind]) or "nothing"


def _hashable(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) < 60 else f"{text[:50]}...({len(text)})"
