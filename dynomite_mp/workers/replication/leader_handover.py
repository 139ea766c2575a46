"""Taking and giving up the lead: a node leads only when the nodes of the other racks have been told.

What it is: the replication process's part of leadership. Commands that must not happen twice run at the best rack that
leads; so a node that comes back, or whose datastore does, asks first.

    io worker --LEAD_READY--> Leadership --call "lead", me, asks-> replication of every node of the other racks
                                                                     |--LEADING me--> io workers: no new request of
                                                                     |<-LEADING_SEEN- mine, those begun are finished
    io worker <--LEADING me-- Leadership <--all said yes-------------+

The nodes of its own rack hear it as well once it leads, so that they ask it and no other.

What it is not: it decides nothing about a key (cluster.leader does), and is no consensus: nodes that cannot reach each
other each believe that they lead.

Invariants:
- a node that missed writes that others hold for it does not ask, nor does it lead before its own copies of keys that
  may lack some are done;
- it does not ask either while another one leads that has still to get writes of this one, and a lead does not agree
  before it has published what it has to;
- an io worker that has stood still leads only when this has been said of the time since: others may lead meanwhile;
- a node that does not answer for GRACE_S is taken for dead and not waited for, unless a third one says that it has
  writes for this one (cut_links), or another rack leads all keys of this one: that has what the dead one executed, and
  this one may not;
- what was said is said again now and then: a node may have lost the connection for a moment. Those without keys of
  this one hear that in turn, so that it costs the same in any cluster, unless one has asked who leads.
"""

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from dynomite_mp.cluster.route import RouteTable
from dynomite_mp.cluster.topology import Topology
from dynomite_mp.enums import Lead
from dynomite_mp.workers.replication.calls import CallError, PeerCalls

log = logging.getLogger("dynomite_mp.replication")

GRACE_S: Final = 1.0
RETRY_S: Final = 0.05
REPEAT_S: Final = 2.0
REPEATED_TO: Final = 3  # nodes at a time, beside those that have keys of this one
CALL_MS: Final = 800
SEEN_S: Final = 3.0
SIGHT_MS: Final = 500  # a node that answers another one within that is there
LOOK_S: Final = 0.02
ASIDE_S: Final = 1.5  # within that a node out of sight says that it has writes for this one (cut_links)

Tell = Callable[[int, int, str, int], object]


class Leadership:
    """One a replication process. `tell(worker, nonce, address, is_leading)` sends LEADING to an io worker;
    `is_lacking()`: this node has come back and knows of keys that are not whole yet; `owed(address)`: writes that it
    keeps for another node; `yields()`: one that cannot reach it has writes for it, and another one can lead."""

    def __init__(
        self,
        calls: PeerCalls,
        workers: int,
        tell: Tell,
        is_lacking: Callable[[], bool],
        owed: Callable[[str], int] = lambda _address: 0,
        yields: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._calls = calls
        self._workers = workers
        self._tell_worker = tell
        self._is_lacking = is_lacking
        self._owed = owed
        self._yields = yields
        self._local = ""
        self._others: tuple[str, ...] = ()  # nodes of the other racks of this datacenter
        self._neighbours: tuple[str, ...] = ()  # of its own rack: they ask it, and have nothing to agree to
        self._sharing: tuple[str, ...] = ()  # of the others, those that have keys of this one
        self._sharing_racks: list[list[str]] = []  # the same, rack by rack
        self._unconcerned: deque[str] = deque()  # the rest of both
        self._is_routine = self._is_asked = False
        self._ready: dict[int, int] = {}  # by io worker: since when it can execute commands; 0: it cannot
        self._paused = asyncio.Event()  # an io worker, or its datastore, since this node has asked to lead
        self._leaders: dict[str, int] = {}  # other nodes that said they lead, or ask to
        self._doubted: dict[str, asyncio.Task[None]] = {}  # out of sight of an io worker of this node
        self._silent_since: dict[str, float] = {}
        self._nonces = itertools.count(1)
        self._seen: dict[int, asyncio.Future[bool]] = {}
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self.is_leading = False
        self._is_believed = True  # others may take this node for a lead; what a process before this one said is unknown
        self._withdrawn_s = self._aside_until_s = 0.0
        calls.handlers["lead"] = self._on_lead
        calls.handlers["sees"] = self._on_sees
        calls.handlers["leads"] = self._on_leads

    def start(self) -> None:
        self._task = self._loop.create_task(self._run())

    def close(self) -> None:
        for task in (self._task, *self._doubted.values()):
            if task is not None:
                task.cancel()

    def swap(self, topology: Topology) -> None:
        self._local = topology.local.address
        self._others = tuple(
            node.address for rack in topology.local_dc.racks if rack.name != topology.local.rack for node in rack.nodes
        )
        self._neighbours = tuple(
            node.address
            for rack in topology.local_dc.racks
            if rack.name == topology.local.rack
            for node in rack.nodes
            if node.address != self._local
        )
        table = RouteTable(topology)
        own_rack = [rack.name for rack in topology.local_dc.racks].index(topology.local.rack)
        ends = {token for node in table.node_list for token in node.tokens}
        ours = [token for token in ends if table.node_list[table.owner_of(own_rack, token)].is_local]
        self._sharing_racks = [
            sorted({table.node_list[table.owner_of(rack, token)].address for token in ours})
            for rack in range(table.racks)
            if rack != own_rack
        ]
        owners = set[str]().union(*self._sharing_racks)
        self._sharing = tuple(address for address in self._others if address in owners)
        self._unconcerned = deque(address for address in (*self._others, *self._neighbours) if address not in owners)
        self._silent_since = {a: since for a, since in self._silent_since.items() if a in self._others}
        known = {*self._others, *self._neighbours}
        self._leaders = {address: said for address, said in self._leaders.items() if address in known}
        self._changed.set()

    # ---- from the io workers

    def note_ready(self, worker: int, since_ns: int) -> None:
        """An io worker can, or cannot, execute commands for others: now and then, and at every change."""
        if self._ready.get(worker) != since_ns:
            self._paused.set()
            self._ready[worker] = since_ns
            self._changed.set()

    def note_kept(self) -> None:
        """It may have to yield."""
        if self.is_leading and not self._wants():
            self._paused.set()
            self._changed.set()

    def note_seen(self, nonce: int, is_known: bool) -> None:
        future = self._seen.get(nonce)
        if future is not None and not future.done():
            future.set_result(is_known)

    async def _tell(self, address: str, is_leading: int) -> bool:
        """To every io worker; whether each of them knows it now and has nothing begun that it would do itself."""
        futures: list[asyncio.Future[bool]] = []
        nonces = []
        for worker in range(self._workers):
            nonce = next(self._nonces)
            future: asyncio.Future[bool] = self._loop.create_future()
            self._seen[nonce] = future
            nonces.append(nonce)
            futures.append(future)
            self._tell_worker(worker, nonce, address, self._said_by(worker, address, is_leading))
        try:
            async with asyncio.timeout(SEEN_S):
                return all([await future for future in futures])
        except TimeoutError:
            return False
        finally:
            for nonce in nonces:
                self._seen.pop(nonce, None)

    def _said_by(self, worker: int, address: str, is_leading: int) -> int:
        """To its own io workers this node says which of their times it means."""
        return self._ready.get(worker, 0) if is_leading and address == self._local else int(is_leading)

    # ---- from other nodes

    async def _on_lead(self, address: str, is_leading: int) -> bool:
        if address in self._doubted:
            self._doubted[address].cancel()
        if not is_leading:
            self._leaders.pop(address, None)
        elif address in self._others or address in self._neighbours:
            self._leaders[address] = is_leading
        has_agreed = await self._tell(address, is_leading)
        if not has_agreed and self.is_leading:
            self._changed.set()  # it may not know that this node leads
        return has_agreed

    # ---- a lead that this node does not see

    def note_doubt(self, address: str) -> None:
        """Again and again, until an io worker hears that it leads, or does not."""
        if address not in self._doubted:
            self._doubted[address] = self._loop.create_task(self._settle(address))
            self._doubted[address].add_done_callback(lambda _task: self._doubted.pop(address))

    async def _settle(self, address: str) -> None:
        """As long as another node hears it say that it leads, it does, and this node asks it by way of others."""
        was_seen = False
        while any(await asyncio.gather(*(self._is_seen(by, address) for by in self._others if by != address))):
            was_seen = True
            await asyncio.sleep(RETRY_S)
        if was_seen:  # what it executed last has reached those who saw it, and not this node
            self._aside_until_s = self._loop.time() + ASIDE_S
            self.note_kept()
            await self._tell(self._local, Lead.NO)
        log.info("no node sees %s lead any more: others lead its keys", address)
        self._leaders.pop(address, None)
        await self._tell(address, Lead.NO)

    async def _is_seen(self, by: str, address: str) -> bool:
        try:
            return bool(await self._calls.call(by, "sees", address, timeout_ms=2 * SIGHT_MS))
        except CallError:
            return False

    async def _on_sees(self, address: str) -> bool:
        """Whether a node that another one has lost leads, as far as this one can tell. It may be busy; but when this
        node has lost it as well, nobody waits for its answer."""
        asked = self._loop.create_task(self._leads(address, SIGHT_MS))
        while not asked.done() and address not in self._doubted:
            await asyncio.wait((asked,), timeout=LOOK_S)
        if not asked.done():
            asked.cancel()
            return False
        return address not in self._doubted and asked.result()

    async def _on_leads(self) -> bool:
        self._is_asked = True
        return self.is_leading

    # ---- this node

    async def _run(self) -> None:
        pause_s: float | None
        while True:
            pause_s = RETRY_S if self._is_able() and not self.is_leading else REPEAT_S
            if not self._others:
                pause_s = None  # nobody to tell
            try:
                async with asyncio.timeout(pause_s):
                    await self._changed.wait()
            except TimeoutError:
                pass  # time to say it again
            self._is_routine = self.is_leading and not (self._changed.is_set() or self._is_asked)
            self._is_asked = False
            self._changed.clear()
            if self._others:
                await self._step()

    def _wants(self) -> bool:
        return self._is_able() and not self._yields() and self._loop.time() >= self._aside_until_s

    def _is_able(self) -> bool:
        return all(self._ready.get(worker, False) for worker in range(self._workers))

    async def _step(self) -> None:
        was_leading, has_paused = self.is_leading, self._paused.is_set()
        self._paused.clear()
        if was_leading and (has_paused or not self._wants()):
            log.info("this node leads no keys until its datastore and its data are whole again")
        if has_paused:  # perhaps it was cut off, and whom it took for dead has writes for it
            self._silent_since.clear()
            for address in self._others:
                self._calls.hurry(address)
        if not self._wants():
            if was_leading or self._is_believed or self._loop.time() - self._withdrawn_s >= REPEAT_S:
                await self._withdraw()
            return
        if was_leading and has_paused:  # nobody may lead now, so the question is asked at once
            _, has_missed = await asyncio.gather(self._withdraw(), self._has_missed())
            if has_missed:
                return
        elif not was_leading:
            has_missed, *_ = await asyncio.gather(
                self._has_missed(),  # else others would wait for a lead that does not take it
                *(self._tell(*leader) for leader in self._leaders.items()),  # an io worker that was restarted
            )
            if has_missed:
                if self._is_believed:
                    await self._withdraw()
                return
        self._is_believed = True
        if not await self._all_agree() or not self._wants():
            if not self.is_leading:
                await self._withdraw()
            return
        if self.is_leading:  # nothing to wait for, least of all a command at a datastore that has just stopped
            for worker in range(self._workers):
                self._tell_worker(worker, next(self._nonces), self._local, self._ready[worker])
            return
        log.info("this node leads its share of the keys")
        self.is_leading = await self._tell(self._local, Lead.YES)
        if self.is_leading:
            self._changed.set()  # the others hear that it leads now
        else:
            await self._withdraw()

    async def _all_agree(self) -> bool:
        """When an io worker pauses meanwhile, this node is not to lead, and says so at once."""
        asking = self._loop.create_task(self._ask_all(Lead.YES if self.is_leading else Lead.ASKS))
        pausing = self._loop.create_task(self._paused.wait())
        try:
            await asyncio.wait((asking, pausing), return_when=asyncio.FIRST_COMPLETED)
            return not self._paused.is_set() and asking.result()
        finally:
            asking.cancel()
            pausing.cancel()

    async def _ask_all(self, lead: Lead) -> bool:
        asked, told = self._others, self._neighbours if lead == Lead.YES else ()
        if self._is_routine and lead == Lead.YES:
            self._unconcerned.rotate(REPEATED_TO)
            asked, told = self._sharing, tuple(itertools.islice(self._unconcerned, REPEATED_TO))
        answers = await asyncio.gather(*(self._say(address, lead) for address in (*asked, *told)))
        return all(answers[: len(asked)])

    async def _withdraw(self) -> None:
        """All others hear it: who has not agreed, or not in time, may ask this node nevertheless, and nobody else."""
        self.is_leading = self._is_believed = False
        await self._tell(self._local, Lead.NO)
        await asyncio.gather(*(self._say(address, Lead.NO) for address in (*self._others, *self._neighbours)))
        self._withdrawn_s = self._loop.time()

    async def _say(self, address: str, lead: Lead) -> bool:
        """Whether the other node agrees, or has not answered for so long that it must be dead."""
        try:
            answer = await self._calls.call(address, "lead", self._local, int(lead), timeout_ms=CALL_MS)
        except CallError:
            return self._must_be_dead(address)
        self._silent_since.pop(address, None)
        return bool(answer)

    def _must_be_dead(self, address: str) -> bool:
        return self._loop.time() - self._silent_since.setdefault(address, self._loop.time()) >= GRACE_S

    async def _has_missed(self) -> bool:
        """Whether others hold writes for this node, or may do so, or keys here are still to be copied."""
        others = self._others
        missed = await asyncio.gather(*(self._missed_at(address) for address in others))
        dead = {address for address, has_some in zip(others, missed, strict=True) if has_some is None}
        return any(missed) or await self._has_stand_in(dead) or self._is_lacking()

    async def _has_stand_in(self, dead: set[str]) -> bool:
        """Whether one of these may have led keys of this node, and a rack without any of them leads them all."""
        if dead.isdisjoint(self._sharing):
            return False
        racks = (asyncio.gather(*map(self._leads, nodes)) for nodes in self._sharing_racks if dead.isdisjoint(nodes))
        return any(map(all, await asyncio.gather(*racks)))

    async def _missed_at(self, address: str) -> bool | None:
        """Whether that node holds writes that this one has missed, or may do so; or leads without some of this one's,
        which it is to put in order. None: it must be dead."""
        try:
            answer: Any = await self._calls.call(address, "hints", self._local, timeout_ms=CALL_MS)
        except CallError as problem:
            if "no such verb" in str(problem):
                return False
            return None if self._must_be_dead(address) else True
        return bool(answer[0]) or (self._owed(address) > 0 and await self._leads(address))

    async def _leads(self, address: str, within_ms: int = CALL_MS) -> bool:
        try:
            return bool(await self._calls.call(address, "leads", timeout_ms=within_ms))
        except CallError:
            return False
