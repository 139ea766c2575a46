"""Builds Merkle trees over the keys of the local datastore, for this node's repairs and, as verbs, for other nodes.

    another node --call digest(tree, ranges)-------> one scan of all keys: a HashTree    <-- root, keys, databases
                 --call digest_nodes(tree, ...)----> its nodes, level by level
                 --call keys_of_bucket(tree, ...)--> one more scan: keys, digests and expiries in the leaves that differ
                 --call key_states(keys)-----------> the same for single keys; earlier releases also ask `key_looks`
                 --call datastore_version()--------> decides what digests cover of consumer groups
                 --call lagging()------------------> the datacenters for which this node has a long backlog of writes

Not here: comparing the trees (comparison.py).

Invariants: the datastore is read at no more than the requested rate. A datastore that still needs a full sync is not
read. Only the last TREES_MAX trees are kept.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dynomite_mp.errors import StoreError
from dynomite_mp.replication.repair.comparison import EVICTED_MS, HashTree, KeyState, TokenRanges, leaf_of
from dynomite_mp.workers.calls.peer_calls import CONNECT_MS
from dynomite_mp.workers.replication.store_client import StoreClient

BATCH: Final = 200
SCAN_KEYS: Final = 500
PAGE_ROWS: Final = 1000
TREES_MAX: Final = 16
POLL_S: Final = 0.2
BEING_FILLED: Final = "the datastore of this node is still being filled"

Row = list[Any]


class Pace:
    """Limits a reader to a number of keys per second; 0 means no limit."""

    def __init__(self, keys_per_s: int) -> None:
        self._keys_per_s = keys_per_s
        self._due_s = 0.0

    async def spent(self, keys: int) -> None:
        if not self._keys_per_s or not keys:
            return
        now_s = asyncio.get_running_loop().time()
        self._due_s = max(self._due_s, now_s - 0.1) + keys / self._keys_per_s
        if self._due_s > now_s:
            await asyncio.sleep(self._due_s - now_s)


@dataclass(slots=True)
class KnownTree:
    """A tree that another node has asked for."""

    ranges: TokenRanges
    tree: HashTree
    rate: int
    detail: int
    rows: list[Row] = field(default_factory=list)


class KeyTrees:
    """Reads trees and key states from the local datastore. `connect()` makes a client for one reader, which closes it.
    """

    def __init__(
        self,
        connect: Callable[[], StoreClient],
        token_of: Callable[[bytes], int],
        is_whole: Callable[[bytes], bool] = lambda _identity: True,
        databases: int = 1,
        database_of: Callable[[bytes], int] = lambda _key: 0,
    ) -> None:
        self.databases, self.database_of = databases, database_of
        self._connect = connect
        self._token_of = token_of
        self._is_whole = is_whole
        self._known: dict[str, KnownTree] = {}
        self.keys_read = 0
        self.lagging: Callable[[], Iterable[str]] = tuple  # names of datacenters

    def verbs(self) -> dict[str, Callable[..., Awaitable[Any]]]:
        """Return the handlers to add to PeerCalls.handlers."""
        return {
            "datastore_version": self.datastore_version,
            "digest": self.digest,
            "digest_nodes": self.digest_nodes,
            "keys_of_bucket": self.keys_of_bucket,
            "key_looks": self.key_states,
            "key_states": self.key_states,
            "forget_tree": self.forget,
            "lagging": self._say_lagging,
        }

    async def _say_lagging(self) -> list[str]:
        return list(self.lagging())

    # ---- reading the datastore

    @contextlib.asynccontextmanager
    async def _store(self) -> AsyncIterator[StoreClient]:
        """Connect to the datastore. If it is incomplete, wait for it as long as for an unreachable replica.

        Raise StoreError if it stays incomplete: its missing keys would look deleted.
        """
        now = asyncio.get_running_loop().time
        end_s = now() + CONNECT_MS / 1000
        with contextlib.closing(self._connect()) as store:
            while not self._is_whole(await store.ask(store.dialect.identity())):
                if now() >= end_s:
                    raise StoreError(BEING_FILLED)
                await asyncio.sleep(POLL_S)
            yield store

    async def grow(self, wanted: Mapping[str, TokenRanges], rate: int, detail: int) -> dict[str, HashTree]:
        """Build one tree for each set of ranges, in a single scan."""
        trees = {name: HashTree() for name in wanted}

        def takes(token: int) -> bool:
            return any(token in ranges for ranges in wanted.values())

        def take(key: bytes, token: int, state: KeyState) -> None:
            for name, ranges in wanted.items():
                if token in ranges:
                    trees[name].add(token, key, state)

        await self._scan(takes, take, rate, detail)
        return trees

    async def in_leaves(
        self, wanted: Mapping[str, tuple[TokenRanges, frozenset[int]]], rate: int, detail: int
    ) -> dict[str, dict[bytes, KeyState]]:
        """Return the keys in the given leaves of each set of ranges, from a single scan."""
        found: dict[str, dict[bytes, KeyState]] = {name: {} for name in wanted}

        def takes(token: int) -> bool:
            leaf = leaf_of(token)
            return any(leaf in leaves and token in ranges for ranges, leaves in wanted.values())

        def take(key: bytes, token: int, state: KeyState) -> None:
            for name, (ranges, leaves) in wanted.items():
                if leaf_of(token) in leaves and token in ranges:
                    found[name][key] = state

        await self._scan(takes, take, rate, detail)
        return found

    async def _scan(
        self, takes: Callable[[int], bool], take: Callable[[bytes, int, KeyState], None], rate: int, detail: int
    ) -> None:
        """Call `take` for every key whose token `takes` accepts. A key may come twice if the datastore rehashes."""
        pace = Pace(rate)
        async with self._store() as store:
            cursor = 0
            while True:
                cursor, names = await store.ask(store.dialect.page(cursor, SCAN_KEYS))
                tokens = {key: token for key in names if takes(token := self._token_of(key))}
                keys = list(tokens)
                for start in range(0, len(keys), BATCH):
                    batch = keys[start : start + BATCH]
                    for key, held in (await store.ask(store.dialect.states(batch, detail))).items():
                        take(key, tokens[key], KeyState(*held))
                    self.keys_read += len(batch)
                    await pace.spent(len(batch))
                if cursor == 0:
                    return
                await asyncio.sleep(0)

    async def states(self, keys: Sequence[bytes], detail: int = 0) -> dict[bytes, KeyState]:
        """Return the current state of these keys, including absent ones."""
        found: dict[bytes, KeyState] = {}
        async with self._store() as store:
            for start in range(0, len(keys), BATCH):
                held = await store.ask(store.dialect.states(keys[start : start + BATCH], detail))
                found |= {key: KeyState(*state) for key, state in held.items()}
            absent = KeyState()
            if len(found) < len(keys) and await store.ask(store.dialect.evicts()):
                absent = KeyState(expires_ms=EVICTED_MS)
        return {key: found.get(key, absent) for key in keys}

    # ---- verbs

    async def datastore_version(self) -> bytes:
        async with self._store() as store:
            return await store.ask(store.dialect.version())

    async def digest(self, tree: str, pairs: Iterable[Sequence[int]], rate: int, detail: int = 0) -> Row:
        ranges = TokenRanges.plain(pairs)
        grown = (await self.grow({tree: ranges}, rate, detail))[tree]
        self._known.pop(tree, None)
        self._known[tree] = KnownTree(ranges, grown, rate, detail)
        while len(self._known) > TREES_MAX:
            self._known.pop(next(iter(self._known)))
        return [grown.root, grown.keys, self.databases]

    async def digest_nodes(self, tree: str, level: int, places: Sequence[int]) -> list[int]:
        return self._tree(tree).tree.children(level, places)

    async def keys_of_bucket(self, tree: str, leaves: Sequence[int], start: int) -> list[Row]:
        """Return a page of the keys in these leaves, from row `start`. Row 0 scans again. The last page is short."""
        known = self._tree(tree)
        if start == 0:
            held = await self.in_leaves({tree: (known.ranges, frozenset(leaves))}, known.rate, known.detail)
            known.rows = [[key, state.digest, state.expires_ms] for key, state in held[tree].items()]
        return known.rows[start : start + PAGE_ROWS]

    async def key_states(self, keys: Sequence[bytes], detail: int = 0) -> list[Row]:
        """Return each key's digest and expiry. Earlier releases expect a timestamp behind them, where 0 is none."""
        held = await self.states(keys, detail)
        return [[held[key].digest, held[key].expires_ms, 0] for key in keys]

    async def forget(self, tree: str) -> None:
        self._known.pop(tree, None)

    def _tree(self, name: str) -> KnownTree:
        known = self._known.get(name)
        if known is None:
            raise StoreError(f"no tree {name}", "the node was restarted, or has made others since; compare again")
        return known
