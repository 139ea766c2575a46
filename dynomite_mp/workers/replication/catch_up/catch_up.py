"""The way back of a node that may have missed writes: RESUMING until its peers hold none for it any more.

    why it may have missed some             io worker                      replication process
    it has started                          RESUMING --NODE_EVENT-->       begin()
    its datastore was lost and is back      RESUMING --NODE_EVENT-->       begin()
    its event loop stood still (SIGSTOP)    RESUMING --NODE_EVENT-->       begin()
    a peer's io worker sees it again        RESUMING --NODE_EVENT-->       begin()
    a peer holds hints for it                                              begin(), by the call `resume`, or cut_links
                                            <--NODE_RETURN-- told at once, when only keys are missing that it knows,
                                                             and when it is over

With one rack here only other datacenters have what was written meanwhile: first their queues have to bring what they
held when this began, and part of that may wait at the nodes here.

In between: what must come first (`steps`: filling an empty datastore, keys a datastore lost), then every peer of the
datacenter is asked how many hints it holds for this node, until all that answer say none and no key copy is pending;
at most catch_up_max_ms.

What it is not: it brings no write (the peers' hint lanes do) and refuses no read (the io workers do: they take writes,
and reads go to another rack).

Invariants: a node that is alone never is RESUMING; an io worker that asks again while this is going on is not released
by an answer that was meant for the time before.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from dynomite_mp.cluster.topology import Topology
from dynomite_mp.enums import Missing
from dynomite_mp.ipc.messages import NO_EPISODE
from dynomite_mp.store.question import DatastoreUnreachable
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.key_copies.copies import KeyCopies

log = logging.getLogger("dynomite_mp.replication")

POLL_S: Final = 0.1
ANSWER_MS: Final = 1000
# A peer that had lost this node connects again within a second; until then its writes become hints.
RECONNECTED_S: Final = 1.2
ANY_EPISODE: Final = 2**32 - 1

Step = Callable[[str], Awaitable[None]]


class Returning:
    """One a replication process. `tell(worker, what is missing, episodes heard)` reaches an io worker."""

    def __init__(
        self,
        calls: PeerCalls,
        copies: KeyCopies,
        tell: Callable[[int, Missing, int], object],
        io_workers: int,
        catch_up_max_ms: int,
    ) -> None:
        self._calls = calls
        self._copies = copies
        self._tell = tell
        self._heard = dict.fromkeys(range(io_workers), ANY_EPISODE)
        self._catch_up_max_s = catch_up_max_ms / 1000
        self._own = ""
        self._peers: tuple[str, ...] = ()
        self._far: tuple[str, ...] = ()  # nodes of other datacenters, where this one has no other rack
        self._datacenter = ""
        self._task: asyncio.Task[None] | None = None
        self._reasons: list[str] = []
        self._missing = Missing.NOTHING
        self._is_heard = False  # whether any peer has answered
        self.steps: list[Step] = []
        self.is_kept_at: Callable[[str], bool] = lambda _peer: False  # as others say of one that does not answer
        self.times = 0
        calls.handlers["resume"] = self._on_resume

    @property
    def is_returning(self) -> bool:
        return self._task is not None

    @property
    def is_lacking(self) -> bool:
        """Whether keys are known that are not whole yet."""
        return self.is_returning and (self._missing is Missing.EVERYTHING or self._copies.pending > 0)

    def swap(self, topology: Topology) -> None:
        self._own = topology.local.address
        self._peers = topology.replica_addresses()
        self._datacenter = topology.local.dc
        self._far = () if len(topology.local_dc.racks) > 1 else topology.far_addresses()
        if self._far:
            self._peers = tuple(node.address for node in topology.local_rack.nodes if not node.is_local)

    def on_event(self, worker: int, what: str, episode: int, missing: Missing) -> None:
        """An io worker says why it is RESUMING."""
        self._heard[worker] = episode
        self.begin(what, missing)

    async def _on_resume(self, *_args: object) -> bool:
        self.note_kept()
        return True

    def note_kept(self) -> None:
        """A peer holds hints for this node."""
        if not self.is_returning:
            self.begin("a peer holds hints for this node", Missing.WRITES)

    def begin(self, reason: str, missing: Missing) -> None:
        """Again from the start, if it is going on already."""
        self._reasons.append(reason)
        self._missing = max(self._missing, missing)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def take_over(self) -> None:
        """The process before this one has ended: an io worker that still waits for it says again why."""
        for worker in self._heard:
            self._tell(worker, Missing.NOTHING, NO_EPISODE)

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            while self._reasons:
                reasons, self._reasons = self._reasons, []
                await self._return(reasons)
        finally:
            self._task = None
            self._tell_all(Missing.NOTHING)

    async def _return(self, reasons: Sequence[str]) -> None:
        self.times += 1
        if self._peers or self._far:
            self._tell_all(self._missing)
        for reason in dict.fromkeys(reasons):
            for step in self.steps:
                await self._take(step, reason)
        if not self._reasons:
            self._missing = min(self._missing, Missing.WRITES)
        if self._peers or self._far:
            self._tell_all(self._missing)
            if self._far:
                await self._hear_far()
            await self._catch_up(reasons[0])
        if not self._reasons:
            self._missing = Missing.NOTHING

    def _tell_all(self, missing: Missing) -> None:
        for worker, heard in self._heard.items():
            self._tell(worker, missing, heard)

    async def _take(self, step: Step, reason: str) -> None:
        try:
            await step(reason)
        except DatastoreUnreachable as problem:
            log.warning("on the way back: %s; it begins anew when the datastore is back", problem)
        except Exception:
            # A node that cannot be filled is still better than none; comparison mends what is missing.
            log.exception("on the way back: a step failed")

    async def _catch_up(self, reason: str) -> None:
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        zeros = 0
        pending = await self.missed()
        while pending == 0 and not self._copies.pending:
            await asyncio.sleep(POLL_S)  # what peers are just about to find missing
            pending = await self.missed()
            if self._is_heard or not self._peers or loop.time() > begun_s + RECONNECTED_S:
                break
            for peer in self._peers:  # which this node may have been cut off from until now
                self._calls.hurry(peer)
        if pending == 0 and not self._copies.pending:
            return
        log.info("catching up (%s): %d writes are kept for this node", reason, pending)
        told = self._missing
        while loop.time() < begun_s + self._catch_up_max_s:
            await asyncio.sleep(POLL_S)
            pending = await self.missed()
            zeros = zeros + 1 if pending == 0 else 0
            has_writes = zeros > 1 and loop.time() > begun_s + RECONNECTED_S
            if has_writes and self._reasons:
                return  # it begins anew
            if has_writes and told is Missing.KEYS and not self._copies.pending:
                log.info("caught up after %.1f s", loop.time() - begun_s)
                return
            missing = Missing.KEYS if has_writes else self._missing
            if missing is not told:
                self._tell_all(missing)
                told = missing
        log.warning("not caught up within catch_up_max_ms (%d writes pending); serving nevertheless", pending)

    async def _hear_far(self) -> None:
        """Until no node of another datacenter that answers has a write for this one from before the nodes here saw it
        again: until then they had it done there. One that does not answer may have been out of sight until now."""
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        while loop.time() < begun_s + self._catch_up_max_s:
            ages_ms = await asyncio.gather(*(self._oldest_at(node) for node in self._far))
            passed_s = loop.time() - begun_s
            silent = [node for node, age_ms in zip(self._far, ages_ms, strict=True) if age_ms is None]
            met_ms = (passed_s - RECONNECTED_S) * 1000
            if met_ms > 0 and all((age_ms or 0) < met_ms for age_ms in ages_ms):
                return
            for node in silent:
                self._calls.hurry(node)
            await asyncio.sleep(POLL_S)
        log.warning("other datacenters still have writes for this one after catch_up_max_ms; serving nevertheless")

    async def _oldest_at(self, node: str) -> int | None:
        """How long ago the oldest write came there that waits for this datacenter, in ms; 0: none. None: no answer."""
        try:
            answer = await self._calls.call(node, "queued", self._datacenter, timeout_ms=ANSWER_MS, is_hasty=True)
        except CallError as failure:
            log.debug("writes at %s: %s", node, failure)
            return None
        return int(answer)

    async def missed(self) -> int:
        """Hints for this node, here and at all peers that answer; one more for each lane that has given up some."""
        answers = await self._ask_all()
        self._is_heard = any(answer is not None for answer in answers[: len(self._peers)])
        return sum(answer[0] + answer[1] for answer in answers if answer is not None)

    async def has_writes(self) -> bool:
        """Whether it has all that is kept for it; what was given up does not come by itself."""
        return not any(answer is not None and answer[0] for answer in await self._ask_all())

    async def _ask_all(self) -> list[tuple[int, bool] | None]:
        """Of all peers, and this node itself, how many writes they keep for it, and whether they have given up some."""
        asked: list[Awaitable[tuple[int, bool] | None]] = [self._ask(peer) for peer in self._peers]
        if "hints" in self._calls.handlers:
            asked.append(self._own_pending())
        return await asyncio.gather(*asked)

    async def _own_pending(self) -> tuple[int, bool]:
        answer = await self._calls.handlers["hints"](self._own)
        return int(answer[0]), bool(answer[1])

    async def _ask(self, peer: str) -> tuple[int, bool] | None:
        try:
            answer = await self._calls.call(peer, "hints", self._own, timeout_ms=ANSWER_MS, is_hasty=True)
        except CallError as failure:
            log.debug("hints at %s: %s", peer, failure)
            return (1, False) if self.is_kept_at(peer) else None
        return int(answer[0]), bool(answer[1])
