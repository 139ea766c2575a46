"""Repairs single keys that may differ: reads them at every replica, and has the stale replicas copy them.

    candidates --`key_looks` at every replica, twice--> keys that differ and have not changed
               --replicas.comparison.judge--> stale replicas --`copy`, then `key_looks`--> repaired

Invariants:
- A key counts as divergent only if two reads, some time apart, saw the same difference. A key that keeps changing is
  copied only to replicas that are known to have missed writes.
- A peer that cannot be asked is named in `left_out`, and the repair continues with the others.
- No datacenter takes the value of another while a queue between them is long.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.datastore.question import Detail
from dynomite_mp.errors import DynomiteError
from dynomite_mp.replication.repair.comparison import EVICTED_MS, KeyState, TokenRanges, are_equal, judge
from dynomite_mp.workers.calls.peer_calls import NetflixNodeError, UnknownVerbError
from dynomite_mp.workers.replication.repair.key_trees import BEING_FILLED, KeyTrees

log = logging.getLogger("dynomite_mp.replication")

OWN: Final = ""
"""The address that a `Repair` gets for this node, which is not called over the network."""
HOUR_MS: Final = 3_600_000
LOOKS_MAX: Final = 4
KEYS_PER_CALL: Final = 200

States = dict[str, KeyState]
Repair = Callable[[str, Sequence[bytes], Sequence[str]], Awaitable[Collection[bytes]]]
"""repair(address, keys, sources) copies keys to a replica, and returns those that could not be copied."""


class Asker(Protocol):
    """The part of PeerCalls that calls another node."""

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int = ...) -> Any: ...


@dataclass(frozen=True, slots=True)
class Peer:
    """A replica of some of our keys."""

    address: str
    place: tuple[str, str]
    """Datacenter and rack. Replicas are judged in this order, which is the same at every node."""
    ranges: TokenRanges


@dataclass(slots=True)
class Found:
    """The results of a repair so far."""

    peers: int = 0
    peers_done: int = 0
    keys_compared: int = 0
    keys_suspected: int = 0
    keys_differing: int = 0
    keys_mended: int = 0
    call_bytes: int = 0
    left_out: dict[str, str] = field(default_factory=dict)
    silent: set[str] = field(default_factory=set)
    """The peers in `left_out` that may answer later: all but Netflix Dynomite nodes."""

    @property
    def keys_left(self) -> int:
        return self.keys_differing - self.keys_mended


class KeyRepair:
    """Checks and repairs the keys of one repair.

    The replicas of a key are the peers whose ranges contain its token. Those in `known_stale` have missed writes.
    """

    def __init__(
        self,
        local: Peer,
        peers: Sequence[Peer],
        trees: KeyTrees,
        calls: Asker,
        token_of: Callable[[bytes], int],
        repair: Repair | None,
        *,
        settle_s: float,
        known_stale: Collection[str] = (),
    ) -> None:
        self.peers = {peer.address: peer for peer in peers}
        self._local = local
        self._replicas = sorted([local, *peers], key=lambda peer: peer.place)
        self._datacenter_of = {replica.address: replica.place[0] for replica in self._replicas}
        self._trees = trees
        self._calls = calls
        self._token_of = token_of
        self._repair = repair
        self._settle_s = settle_s
        self.known_stale = set(known_stale)
        self.detail = Detail.BASIC
        self.found = Found()

    async def run(self, suspects: Sequence[bytes]) -> None:
        """Check the keys, and repair the divergent ones. The results are in `found`."""
        self.found.keys_suspected += len(suspects)
        before: dict[bytes, States] = {}
        for look in range(LOOKS_MAX):
            if look:
                await asyncio.sleep(self._settle_s)
            seen = {key: self._as_lost(states) for key, states in (await self._ask(suspects)).items()}
            now = {key: states for key, states in seen.items() if not are_equal(states.values())}
            await self._repair_keys({key: states for key, states in now.items() if states == before.get(key)})
            before = {key: states for key, states in now.items() if states != before.get(key)}
            suspects = list(before)
            if not suspects:
                return
        await self._repair_keys(before, are_changing=True)

    def _as_lost(self, states: States) -> States:
        """A datastore that evicts reports every missing key as evicted. If it has missed writes, it gets them all."""
        return {
            address: KeyState() if address in self.known_stale and state.expires_ms == EVICTED_MS else state
            for address, state in states.items()
        }

    async def _repair_keys(self, different: Mapping[bytes, States], *, are_changing: bool = False) -> None:
        are_apart = await self._are_apart({address for states in different.values() for address in states})
        groups: dict[tuple[str, tuple[str, ...]], list[bytes]] = {}  # by the stale replica and its sources
        for key, all_states in different.items():
            for states in self._by_datacenter(all_states) if are_apart else [all_states]:
                stale = self.known_stale & states.keys() if are_changing else judge(states, self.known_stale)
                fresh = tuple(one for one in states if one not in stale and states[one].expires_ms != EVICTED_MS)
                for address in stale if fresh else ():
                    groups.setdefault((address, fresh), []).append(key)
        divergent = {key for keys in groups.values() for key in keys} if are_changing else set(different)
        self.found.keys_differing += len(divergent)
        if self._repair is None or not divergent:
            return
        failed: set[bytes] = set()
        for datacenter in dict.fromkeys(self._datacenter_of.values()):  # earlier releases copy from the first one
            here = [group for group in groups if self._datacenter_of[group[0]] == datacenter]
            failed.update(*await asyncio.gather(*(self._repair_at(*group, groups[group]) for group in here)))
        if are_changing:
            self.found.keys_mended += len(divergent - failed)
        else:
            after = await self._ask(list(divergent))
            self.found.keys_mended += sum(are_equal(states.values()) for states in after.values())

    async def _are_apart(self, replicas: Collection[str]) -> bool:
        """Return whether old writes may be in flight between the datacenters of these replicas.

        Taking the other side's value would then lose such writes, or count them twice.
        """
        datacenters = {self._datacenter_of[address] for address in replicas}
        if len(datacenters) < 2:
            return False
        told = await asyncio.gather(*(self.attempt(address, self._lagging_at(address)) for address in replicas))
        return any(not datacenters.isdisjoint(names or ()) for names in told)

    async def _lagging_at(self, address: str) -> Any:
        if address == self._local.address:
            return await self._trees.verbs()["lagging"]()
        with contextlib.suppress(UnknownVerbError):
            return await self.call(address, "lagging")
        return ()

    def _by_datacenter(self, states: States) -> list[States]:
        found: dict[str, States] = {}
        for address, state in states.items():
            found.setdefault(self._datacenter_of[address], {})[address] = state
        return list(found.values())

    async def _ask(self, keys: Sequence[bytes]) -> dict[bytes, States]:
        """Read the keys at all reachable replicas. Return their states in the order of `Peer.place`."""
        asked = [one for one in self._replicas if one is self._local or one.address in self.peers]
        told = await asyncio.gather(*(self._ask_one(replica, keys) for replica in asked))
        found: dict[bytes, States] = {key: {} for key in keys}
        for replica, states in zip(asked, told, strict=True):
            for key, state in states.items():
                found[key][replica.address] = state
        return found

    async def _ask_one(self, replica: Peer, keys: Sequence[bytes]) -> dict[bytes, KeyState]:
        """Read those of the keys that one replica holds. A replica that fails is not asked again."""
        found: dict[bytes, KeyState] = {}
        for part in parts([key for key in keys if self._token_of(key) in replica.ranges], KEYS_PER_CALL):
            if replica is self._local:
                rows = await self._trees.key_states(part, self.detail)
            else:
                asked = self.call(replica.address, "key_looks", part, *detail_argument(self.detail))
                rows = await self.attempt(replica.address, asked)
            if rows is None:
                break
            found |= {key: KeyState(*row[:2]) for key, row in zip(part, rows, strict=True)}
        return found

    async def _repair_at(self, address: str, fresh: Sequence[str], keys: Sequence[bytes]) -> list[bytes]:
        """Have one replica copy keys from the `fresh` replicas. Return the keys that could not be copied."""
        assert self._repair is not None
        stale = OWN if address == self._local.address else address
        failed: list[bytes] = []
        for part in parts(keys, KEYS_PER_CALL):
            left = await self.attempt(address, self._repair(stale, part, fresh), forever=False)
            failed += part if left is None else left
        return failed

    # ---- asking

    async def call(self, address: str, verb: str, *args: Any) -> Any:
        answer = await self._calls.call(address, verb, *args, timeout_ms=HOUR_MS)
        self.found.call_bytes += len(msgpack.packb((verb, args))) + len(msgpack.packb(answer))
        return answer

    async def attempt(self, address: str, asked: Awaitable[Any], *, forever: bool = True) -> Any:
        """Await a call to a peer. If it fails, record the reason and return None.

        With `forever`, the peer is not asked again. A copy passes False, because it can fail although the peer is
        healthy.
        """
        try:
            return await asked
        except DynomiteError as problem:
            self.found.left_out[address] = str(problem)
            is_filled = BEING_FILLED in str(problem)
            if not isinstance(problem, NetflixNodeError):
                self.found.silent.add(address)
            log.log(logging.DEBUG if is_filled else logging.WARNING, "comparison with %s: %s", address, problem)
            if forever:
                self.peers.pop(address, None)
            return None


def detail_argument(detail: int) -> tuple[int, ...]:
    """Return the last argument of `digest` and `key_looks`. Releases up to 0.3.0 accept none."""
    return (int(detail),) if detail else ()


def parts(items: Sequence[Any], size: int) -> Iterator[list[Any]]:
    for start in range(0, len(items), size):
        yield list(items[start : start + size])
