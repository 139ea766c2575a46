"""One anti-entropy repair: compares this node's keys with the replicas in other racks, and repairs the differences.

    own scan, and `digest` at every peer at once          a Merkle tree for each pair
    Descent, `digest_nodes`                               the leaves that differ, 16 children a step
    own scan, and `keys_of_bucket`                        the keys in them that differ: candidates
    `lacking` at every peer                               the replicas that are known to have missed writes
    KeyRepair                                             repairs the candidates that keep differing

Not here: when to repair, and with which peers (rounds.py).

Invariants:
- A peer that cannot be compared is left out, and the repair continues with the others.
- Two nodes compare only the databases that both serve. The others may hold the keys of another application.
- The lag of consumer groups is compared only among datastores of one version. Versions count trimmed entries
  differently.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.question import Detail
from dynomite_mp.errors import DynomiteError
from dynomite_mp.replication.repair.comparison import LEAVES, Descent, HashTree, KeyState, differing_keys
from dynomite_mp.workers.calls.peer_calls import UnknownVerbError
from dynomite_mp.workers.replication.repair.key_repair import (
    Asker,
    Found,
    KeyRepair,
    Peer,
    Repair,
    detail_argument,
    parts,
)
from dynomite_mp.workers.replication.repair.key_trees import PAGE_ROWS, KeyTrees

SETTLE_S: Final = 0.5
"""Pause between two reads of a key, long enough for a write in flight to arrive."""
PLACES_PER_CALL: Final = 256
KEYS_AT_ONCE: Final = 5000
ROWS_PER_PASS: Final = 200_000
"""Keys of differing leaves that are held in memory at a time; more take further scans."""


class Comparison:
    """One repair run.

    Trees are compared only with the `compared` peers, but all peers are asked about a key that differs. `known_stale`
    are the replicas that this node knows to have missed writes.
    """

    def __init__(
        self,
        name: str,
        local: Peer,
        peers: Sequence[Peer],
        trees: KeyTrees,
        calls: Asker,
        token_of: Callable[[bytes], int],
        *,
        compared: Iterable[str] | None = None,
        known_stale: Collection[str] = (),
        rate: int,
        repair: Repair | None,
    ) -> None:
        self._name = name
        self._trees = trees
        self._rate = rate
        self._keys = KeyRepair(local, peers, trees, calls, token_of, repair, settle_s=SETTLE_S, known_stale=known_stale)
        self._compared = [peer.address for peer in peers] if compared is None else list(compared)
        self._databases: dict[str, int] = {}  # by peer: how many both nodes serve
        self._datacenter = local.place[0]
        self._detail = Detail.BASIC  # in the trees
        self.found = self._keys.found
        self.found.peers = len(self._compared)

    async def run(self) -> Found:
        self._detail = await self._common_detail(self._compared_peers())
        leaves = await self._differing_leaves()
        for part in self._passes(leaves):
            suspects = await self._suspects(part)
            if suspects:  # ask only now: a replica may have come back meanwhile, and may know of others
                await asyncio.gather(*(self._ask_for_stale(address) for address in list(self._keys.peers)))
                self._keys.detail = await self._common_detail(self._keys.peers)
            for some in parts(suspects, KEYS_AT_ONCE):
                await self._keys.run(some)
        for address in self._compared_peers():
            await self._keys.attempt(address, self._keys.call(address, "forget_tree", self._name))
        self.found.peers_done = len(self._compared_peers())
        return self.found

    async def _common_detail(self, peers: Mapping[str, Peer]) -> Detail:
        """Return the most detail that replication keeps equal at these peers. A peer that fails is left out."""
        own = await self._trees.datastore_version()
        versions = await asyncio.gather(*(self._keys.attempt(one, self._version_at(one)) for one in peers))
        if any(version not in (own, None) for version in versions):
            return Detail.BASIC
        return Detail.PENDING if all(peer.place[0] == self._datacenter for peer in peers.values()) else Detail.LAG

    async def _version_at(self, address: str) -> bytes:
        with contextlib.suppress(UnknownVerbError):
            return bytes(await self._keys.call(address, "datastore_version"))
        return b""

    async def _ask_for_stale(self, address: str) -> None:
        """Ask a peer which replicas have missed writes. If the call fails, leave the peer out of the repair.

        An older peer that does not know the verb stays in.
        """
        answer = await self._keys.attempt(address, self._stale_at(address))
        self._keys.known_stale.update(answer or ())

    async def _stale_at(self, address: str) -> list[str]:
        with contextlib.suppress(UnknownVerbError):
            return list(await self._keys.call(address, "lacking"))
        return []

    def _compared_peers(self) -> dict[str, Peer]:
        """Return the compared peers that have not been left out."""
        return {address: self._keys.peers[address] for address in self._compared if address in self._keys.peers}

    # ---- trees

    async def _differing_leaves(self) -> dict[str, list[int]]:
        """Return the differing leaves by peer. This node and its peers build their trees at the same time."""
        wanted = {address: peer.ranges for address, peer in self._compared_peers().items()}
        growing = asyncio.ensure_future(self._trees.grow(wanted, self._rate, self._detail))
        options = self._rate, *detail_argument(self._detail)
        roots = {
            address: asyncio.ensure_future(
                self._keys.call(address, "digest", self._name, [list(pair) for pair in peer.ranges.pairs], *options)
            )
            for address, peer in self._compared_peers().items()
        }
        try:
            grown = await growing
        except DynomiteError:
            for asked in roots.values():
                asked.cancel()
            raise
        found: dict[str, list[int]] = {}
        for address, asked in roots.items():
            answer = await self._keys.attempt(address, asked)
            if answer is not None:
                self._databases[address] = min([self._trees.databases, *answer[2:3]])  # 0.3.0 does not tell its number
                self.found.keys_compared += max(grown[address].keys, answer[1])
                leaves = await self._keys.attempt(address, self._descend(address, grown[address], answer[0]))
                if leaves:
                    found[address] = leaves
        return found

    async def _descend(self, address: str, tree: HashTree, root: int) -> list[int]:
        descent = Descent(tree, root)
        while not descent.is_done:
            theirs: list[int] = []
            for places in parts(descent.places, PLACES_PER_CALL):
                theirs += await self._keys.call(address, "digest_nodes", self._name, descent.level, places)
            descent.take(theirs)
        return descent.leaves

    def _passes(self, leaves: Mapping[str, list[int]]) -> Iterator[dict[str, list[int]]]:
        """Split the differing leaves into parts whose keys fit in memory."""
        union = sorted({leaf for part in leaves.values() for leaf in part})
        if not union:
            return
        keys_per_leaf = max(1.0, self.found.keys_compared / LEAVES)
        size = max(1, int(ROWS_PER_PASS / keys_per_leaf / max(1, len(leaves))))
        for some in parts(union, size):
            chosen = set(some)
            part = {address: [leaf for leaf in own if leaf in chosen] for address, own in leaves.items()}
            yield {address: own for address, own in part.items() if own}

    async def _suspects(self, leaves: Mapping[str, list[int]]) -> list[bytes]:
        """Return the keys that look different. Replicas are read at different times, so some may really be equal."""
        theirs = {address: asyncio.ensure_future(self._rows(address, own)) for address, own in leaves.items()}
        wanted = {address: (self._keys.peers[address].ranges, frozenset(own)) for address, own in leaves.items()}
        try:
            ours = await self._trees.in_leaves(wanted, self._rate, self._detail)
        except DynomiteError:
            for asked in theirs.values():
                asked.cancel()
            raise
        suspects: set[bytes] = set()
        for address, asked in theirs.items():
            held = await self._keys.attempt(address, asked)
            if held is not None:
                keys = differing_keys(ours[address], held)
                suspects.update(key for key in keys if self._trees.database_of(key) < self._databases[address])
        return sorted(suspects)

    async def _rows(self, address: str, leaves: list[int]) -> dict[bytes, KeyState]:
        held: dict[bytes, KeyState] = {}
        start = 0
        while True:
            asked = leaves if start == 0 else []
            rows = await self._keys.call(address, "keys_of_bucket", self._name, asked, start)
            held |= {key: KeyState(digest, expires_ms) for key, digest, expires_ms in rows}
            if len(rows) < PAGE_ROWS:
                return held
            start += len(rows)
