"""Repairs single keys that may differ: reads them at every replica, finds the stale replicas, and has them copy the
key.

    candidates --`key_looks` at every replica, twice--> keys that differ and have not changed
                                           more often --> keys that keep changing; `key_sums` finds missing writes
               --`key_states`--> stale replicas (replicas.comparison.judge) --`copy`, then `key_states`--> repaired

The candidates come from a comparison of trees, or from a read whose replicas disagreed. This module copies no value. A
stale replica fetches the key from the others, in a way that is safe under concurrent writes (key_copies).

Invariants:
- A key counts as divergent only if two reads, some time apart, saw the same difference, or if it kept changing.
- Replicas are not read at the same moment. So with `needs_proof`, a key counts as equal only if two reads saw the same,
  or if its last write is so old that one read is enough. All replicas must also have had the same writes, because an
  extra write and a missing write can give equal values.
- A peer that cannot be asked is named in `left_out`, and the repair continues with the others.
- No datacenter takes the value of another while a queue between them is long.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.cluster.replicas.comparison import (
    SETTLED_STAMPS,
    Judgement,
    KeyState,
    TokenRanges,
    are_alike,
    are_equal,
    have_settled,
    judge_by_majority,
    judgement,
    judgement_apart,
    may_be_chance,
    stood_still,
    windows,
)
from dynomite_mp.errors import DynomiteError
from dynomite_mp.workers.replication.calls import CNodeError, UnknownVerbError
from dynomite_mp.workers.replication.repair.key_trees import BEING_FILLED, KeyTrees, state_of_row

log = logging.getLogger("dynomite_mp.replication")

OWN: Final = ""
"""The address that a `Repair` gets for this node, which is not called over the network."""
HOUR_MS: Final = 3_600_000
LOOKS_MAX: Final = 4
KEYS_PER_CALL: Final = 200

States = dict[str, KeyState]
Repair = Callable[[str, Sequence[bytes], Sequence[str], bool], Awaitable[Collection[bytes]]]
"""repair(address, keys, sources, loses_nothing) copies keys to a replica, and returns those that could not be copied.
With `loses_nothing`, it does not copy from a source that is missing a recent write which the replica has."""


class Asker(Protocol):
    """The part of replication.calls.PeerCalls that calls another node."""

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
    """The peers in `left_out` that may answer later: all but Netflix Dynomite nodes and those in `unfilled`."""

    unfilled: set[str] = field(default_factory=set)
    """The peers that are in a full sync, or have just started and do not know yet whether they need one."""

    unproven: list[bytes] = field(default_factory=list)
    """Keys whose replicas are not yet known to be equal:
    - keys that still differ, or did a moment ago;
    - keys that kept changing, if some replica no longer remembers the writes that had to be compared;
    - with `needs_proof`, keys that were just repaired."""

    settled: list[bytes] = field(default_factory=list)
    """Keys that are equal on all replicas: found equal, with proof if needed, or repaired."""

    put_off: set[bytes] = field(default_factory=set)
    """Differing keys for which each datacenter was judged separately."""

    @property
    def keys_left(self) -> int:
        return self.keys_differing - self.keys_mended


class KeyRepair:
    """Checks and repairs the keys of one anti-entropy repair, or of one batch of read repairs.

    The replicas of a key are the peers whose ranges contain its token. `lacking` are those known to have missed writes.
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
        lacking: Collection[str] = (),
        needs_proof: bool = False,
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
        self.lacking = set(lacking)
        self._needs_proof = needs_proof
        self.found = Found()

    async def run(self, suspects: Sequence[bytes]) -> None:
        """Check the keys, and repair the divergent ones. The results are in `found`."""
        self.found.keys_suspected += len(suspects)
        async for divergent in self._divergent(suspects):
            self.found.keys_differing += len(divergent)
            if self._repair is not None:
                await self._repair_all(divergent)

    async def _divergent(self, suspects: Sequence[bytes]) -> AsyncIterator[dict[bytes, Judgement]]:
        """Yield the keys that keep differing, with their stale replicas, as soon as they are found.

        The lists of writes are fetched last, and only for the remaining keys: under load they are larger than the
        values.
        """
        before: dict[bytes, States] = {}
        moving = list(suspects)
        unlike: dict[bytes, States] = {}
        for look in range(LOOKS_MAX):
            if look:
                await asyncio.sleep(self._settle_s)
            now = await self._ask(moving, "key_looks")
            still = {key for key in moving if key in before and stood_still(before[key], now[key])}
            equal = {key for key in moving if are_equal(now[key].values())}
            now_ms = time.time_ns() // 1_000_000
            done = still | {key for key in equal if not self._needs_proof or have_settled(now[key].values(), now_ms)}
            if self._needs_proof:
                doubtful = {key: now[key] for key in done & equal if may_be_chance(now[key].values(), now_ms)}
                unlike = await self._unlike(doubtful, rest=0)
                done -= unlike.keys()
            self.found.settled += done & equal
            moving = [key for key in moving if key not in done]
            before = now
            if divergent := await self._judged({key: now[key] for key in still - equal}):
                yield divergent
            if not moving:
                return
        restless = await self._unlike({key: before[key] for key in moving if key not in unlike})
        self.found.unproven += [key for key in moving if key not in restless]
        if divergent := await self._judged(restless, is_restless=True):
            yield divergent

    async def _judged(self, different: Mapping[bytes, States], *, is_restless: bool = False) -> dict[bytes, Judgement]:
        """Return the keys that have stale replicas, and record the others as unproven."""
        are_apart = await self._are_apart({address for seen in different.values() for address in seen})
        states = await self._states(list(different)) if different else {}
        found = {
            key: self._judgement(states[key], is_restless=is_restless or not stood_still(seen, states[key]))
            for key, seen in different.items()
        }
        divergent = {key: judged for key, judged in found.items() if judged.stale}
        self.found.unproven += [key for key in different if key not in divergent]
        if not are_apart:
            return divergent
        self.found.put_off.update(divergent)
        return {
            key: judgement_apart(self._by_datacenter(states[key]), self.lacking, is_restless=judged.is_restless)
            for key, judged in divergent.items()
        }

    def _judgement(self, states: States, *, is_restless: bool) -> Judgement:
        if self._trees.has_log:
            return Judgement(() if is_restless else judge_by_majority(states))
        return judgement(states, self.lacking, is_restless=is_restless)

    async def _are_apart(self, replicas: Collection[str]) -> bool:
        """Return whether old writes may be in flight between the datacenters of these replicas.

        Keys with a pending repair are compared again when an unresponsive replica is back. So with `needs_proof`, the
        queue of that replica is waited for too.
        """
        datacenters = {self._datacenter_of[address] for address in replicas}
        if len(datacenters) < 2:
            return False
        told = await asyncio.gather(*(self.attempt(address, self._lagging_at(address)) for address in replicas))
        awaited = [self._datacenter_of[address] for address in self.found.silent] if self._needs_proof else []
        return any(not datacenters.isdisjoint(names or ()) for names in (*told, awaited))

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

    async def _unlike(self, keys: Mapping[bytes, States], rest: int = SETTLED_STAMPS) -> dict[bytes, States]:
        """Return the keys whose replicas may have had different writes. The newest writes, within `rest`, are ignored.
        """
        bounds = {key: windows(states, rest) for key, states in keys.items()}
        asked = {key: bound for key, bound in bounds.items() if bound}
        sums = await self._ask(list(asked), "key_sums", asked) if asked else {}
        return {
            key: states
            for key, states in keys.items()
            if bounds[key] is None or (key in asked and not are_alike(states, asked[key], sums[key]))
        }

    async def _states(self, keys: Sequence[bytes]) -> dict[bytes, States]:
        return await self._ask(keys, "key_states")

    async def _ask(
        self, keys: Sequence[bytes], verb: str, bounds: Mapping[bytes, Sequence[int]] | None = None
    ) -> dict[bytes, dict[str, Any]]:
        """Call a verb at all reachable replicas. Return their answers by key, in the order of `Peer.place`."""
        asked = [one for one in self._replicas if one is self._local or one.address in self.peers]
        told = await asyncio.gather(*(self._ask_one(replica, keys, verb, bounds) for replica in asked))
        found: dict[bytes, dict[str, Any]] = {key: {} for key in keys}
        for replica, rows in zip(asked, told, strict=True):
            for key, row in rows.items():
                found[key][replica.address] = row
        return found

    async def _ask_one(
        self, replica: Peer, keys: Sequence[bytes], verb: str, bounds: Mapping[bytes, Sequence[int]] | None
    ) -> dict[bytes, Any]:
        """Call a verb for those of the keys that one replica holds. A replica that fails is not asked again."""
        found: dict[bytes, Any] = {}
        held = [key for key in keys if self._token_of(key) in replica.ranges]
        for part in parts(held, KEYS_PER_CALL):
            args = (part,) if bounds is None else (part, [list(bounds[key]) for key in part])
            if replica is self._local:
                rows = await self._trees.verbs()[verb](*args)
            else:
                rows = await self.attempt(replica.address, self.call(replica.address, verb, *args))
            if rows is None:
                break
            for key, row in zip(part, rows, strict=True):
                found[key] = state_of_row(row) if bounds is None else row
        return found

    async def _repair_all(self, divergent: Mapping[bytes, Judgement]) -> None:
        """Have the stale replicas copy the keys, then check the keys again.

        Datacenters are repaired one after another, in order. A replica that copies a key may ask the leader in the
        first datacenter for the value, and that leader would report the key as absent until it is repaired.
        """
        failed: set[bytes] = set()
        for datacenter in dict.fromkeys(replica.place[0] for replica in self._replicas):
            groups = self._groups(datacenter, {key: of for key, of in divergent.items() if key not in failed})
            for uncopied in await asyncio.gather(*(self._repair_at(*group, keys) for group, keys in groups.items())):
                failed.update(uncopied)
        for key, states in (await self._states(list(divergent))).items():
            left = self._judgement(states, is_restless=divergent[key].is_restless)
            self.found.keys_mended += not left.stale
            self.found.settled += () if left.stale else (key,)
            if left.stale or self._needs_proof:
                self.found.unproven.append(key)

    def _groups(
        self, datacenter: str, divergent: Mapping[bytes, Judgement]
    ) -> dict[tuple[str, tuple[str, ...], bool], list[bytes]]:
        """Group the keys by (stale replica in this datacenter, its sources, the `loses_nothing` flag)."""
        groups: dict[tuple[str, tuple[str, ...], bool], list[bytes]] = {}
        for key, found in divergent.items():
            token = self._token_of(key)
            fresh = tuple(
                replica.address
                for replica in self._replicas
                if replica.address not in found.evicted.union(found.stale)
                and token in replica.ranges
                and (replica.place[0] == datacenter or not found.is_apart)
            )
            for address in found.stale:
                if self._datacenter_of[address] == datacenter:
                    groups.setdefault((address, fresh, address not in found.gives_up), []).append(key)
        return groups

    async def _repair_at(
        self, address: str, fresh: Sequence[str], loses_nothing: bool, keys: Sequence[bytes]
    ) -> list[bytes]:
        """Have one replica copy keys from the `fresh` replicas. Return the keys that could not be copied."""
        assert self._repair is not None
        stale = OWN if address == self._local.address else address
        failed: list[bytes] = []
        for part in parts(keys, KEYS_PER_CALL):
            left = await self.attempt(address, self._repair(stale, part, fresh, loses_nothing), forever=False)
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
            if is_filled:
                self.found.unfilled.add(address)
            elif not isinstance(problem, CNodeError):
                self.found.silent.add(address)
            log.log(logging.DEBUG if is_filled else logging.WARNING, "comparison with %s: %s", address, problem)
            if forever:
                self.peers.pop(address, None)
            return None


def parts(items: Sequence[Any], size: int) -> Iterator[list[Any]]:
    for start in range(0, len(items), size):
        yield list(items[start : start + size])
