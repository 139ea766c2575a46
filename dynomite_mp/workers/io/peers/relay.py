"""Delivers the broadcasts of an io worker (broadcasts) to other io workers, and returns their answers.

    tell --+--BROADCAST--> the other io workers of this node --BROADCAST_ANSWER--> heard
           +--DYNO HEAR--> one io worker of each other node, which tells the rest there
           +--DYNO HEAR with FORWARD--> a third node --> the same, if the log takes that route

Broadcasts have their own connections, so a flood of them delays neither requests nor the log.
The relay does not read broadcasts, and stores none for an unreachable node.
Invariants: the broadcasts of one io worker reach every other worker in order and at most once. If a node has not
answered within ANSWER_S, the relay stops waiting for it until it answers again. A node that may have missed
broadcasts gets the broadcast MISSED with their subjects, before any later one and as soon as it can be reached.
When a route changes, the unanswered broadcasts are sent again. The receiver drops repeats by their numbers.
The wait also ends once a node is down or a worker has ended, so that a planned stop causes no timeouts at clients.
"""

import asyncio
import itertools
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.errors import ProtocolError
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.topology import Topology
from dynomite_mp.protocol.dnode import questions
from dynomite_mp.workers.calls.peer_calls import ASK_MS, BROADCAST, REQUESTS, CallError, PeerCalls

log = logging.getLogger("dynomite_mp.io")

ANSWER_S: Final = 1.0
LOOK_AGAIN_S: Final = 0.05
REMOTE_NODES: Final = "-"  # the nodes of other datacenters
WAITING_BYTES: Final = 64 << 20  # for one node
BYTES_PER_MS_LEAST: Final = 250  # a batch that travels more slowly counts as lost
RETRY_S: Final = 0.2
MISSED: Final = "missed"
FORWARD: Final = "forward"
SUBJECTS_MOST: Final = 10_000  # for one node; with more, MISSED has None, which stands for all subjects

Subject = tuple[Any, ...]


@dataclass(slots=True)
class Way:
    """The queue of broadcasts for one node."""

    address: str
    place: str = ""
    via: str = ""
    """The address of the third node that forwards to it; empty for the direct route."""
    attempt: asyncio.Timeout | None = None
    """A change of the route ends it."""
    waiting: list[tuple[bytes, asyncio.Future[bytes], Collection[Subject]]] = field(default_factory=list)
    waiting_bytes: int = 0
    sender: asyncio.Task[None] | None = None
    is_late: bool = False
    is_losing: bool = False
    missed: set[Subject] = field(default_factory=set)

    @property
    def connection(self) -> tuple[str, int]:
        """Forwarding has its own connection, so that it never delays the answers of the third node itself."""
        return (self.via, REQUESTS) if self.via else (self.address, BROADCAST)


class Relay:
    """`workers` are the other io workers of this node, and `to_worker(index, number, broadcast)` sends to one."""

    def __init__(
        self,
        calls: PeerCalls,
        workers: Sequence[int],
        to_worker: Callable[[int, int, bytes], object],
        first_id: int,
        ended_workers: Callable[[], Collection[int]] = tuple,
    ) -> None:
        self._calls = calls
        self.workers = workers
        self._to_worker = to_worker
        self._ended_workers = ended_workers
        self._ways: dict[str, list[Way]] = {}  # by the name of the audience
        self._numbers = itertools.count(first_id)  # so that an answer to an earlier process matches nothing
        self._asked: dict[int, asyncio.Future[bytes]] = {}
        self._unreachable: frozenset[str] = frozenset()

    def swap(self, topology: Topology) -> None:
        self._calls.swap(topology)
        known = {way.address: way for way in self._ways.get(questions.ALL_NODES, ())}
        self._ways = {}
        for node in topology.nodes():
            if not node.is_local:
                way = known.get(node.address) or Way(node.address)
                way.place = place_of(node)
                side = questions.OWN_DATACENTER if node.dc == topology.local.dc else REMOTE_NODES
                for whom in (way.place, questions.ALL_NODES, side):
                    self._ways.setdefault(whom, []).append(way)

    def set_routes(self, routes: Mapping[str, str]) -> None:
        """`routes` has the place of a third node for each place that this node cannot reach directly."""
        for way in self._ways.get(questions.OWN_DATACENTER, ()):
            via = next((third.address for third in self._ways.get(routes.get(way.place, ""), ())), "")
            if via != way.via:
                way.via = via
                self._calls.hurry(*way.connection)
                if way.attempt is not None and not way.attempt.expired():
                    way.attempt.reschedule(0)

    def set_unreachable(self, places: frozenset[str]) -> None:
        """Reconnect at once to a node that is back, because callers may wait for it."""
        for place in self._unreachable - places:
            for way in self._ways.get(place, ()):
                self._calls.hurry(*way.connection)
        self._unreachable = places

    def awaited(self) -> list[str]:
        """Return the places in this datacenter that have not answered a broadcast yet."""
        ways = self._ways.get(questions.OWN_DATACENTER, ())
        return [way.place for way in ways if way.sender is not None and not way.sender.done()]

    def forward(self, place: str, broadcast: bytes, answered: Callable[[bytes], object]) -> None:
        """Send on another node's broadcast. `answered` gets empty bytes if it may be lost."""
        if ways := self._ways.get(place):
            self._queue(ways[0], broadcast, ()).add_done_callback(lambda answer: answered(answer.result()))
        else:
            answered(b"")

    async def tell(self, whom: str, broadcast: bytes, subjects: Collection[Subject] = ()) -> bytes:
        """Send a broadcast to the audience `whom`. Return the answers that came in time, concatenated."""
        loop = asyncio.get_running_loop()
        local: dict[int, asyncio.Future[bytes]] = {}
        if whom in questions.WITH_OWN_NODE:
            for worker in self.workers:
                number = next(self._numbers)
                local[number] = self._asked[number] = loop.create_future()
                self._to_worker(worker, number, broadcast)
        if whom == questions.ALL_NODES_LOCAL_ANSWERS:
            whom = questions.OWN_DATACENTER
            for way in self._ways.get(REMOTE_NODES, ()):
                self._queue(way, broadcast, subjects)
        remote = {self._queue(way, broadcast, subjects): way for way in self._ways.get(whom, ())}
        await self._wait(dict(zip(local.values(), self.workers, strict=False)), remote, len(broadcast))
        for number in local:
            self._asked.pop(number, None)
        return b"".join(answer.result() for answer in (*local.values(), *remote) if answer.done())

    async def _wait(
        self, local: Mapping[asyncio.Future[bytes], int], remote: Mapping[asyncio.Future[bytes], Way], size_bytes: int
    ) -> None:
        """A reachable node also gets the time that the transfer may take."""
        clock, transfer_s = asyncio.get_running_loop().time, size_bytes / BYTES_PER_MS_LEAST / 1000
        awaited, until_s = {*local, *(answer for answer, way in remote.items() if not way.is_late)}, clock() + ANSWER_S
        while awaited and (awaited := (await asyncio.wait(awaited, timeout=LOOK_AGAIN_S))[1]):
            is_over = clock() >= until_s
            for answer in awaited & remote.keys():
                may_arrive = clock() < until_s + transfer_s and remote[answer].place not in self._unreachable
                if (is_over and not may_arrive) or self._is_down(remote[answer]):
                    remote[answer].is_late = True
                    awaited.remove(answer)
            awaited -= {one for one in awaited & local.keys() if is_over or local[one] in self._ended_workers()}

    def _is_down(self, way: Way) -> bool:
        """Either sign alone is not enough: a busy node may be unresponsive, and a running one may lose a connection."""
        return way.place in self._unreachable and self._calls.has_failed(*way.connection)

    def heard(self, number: int, answer: bytes) -> None:
        if number in self._asked:
            self._asked.pop(number).set_result(answer)

    def _queue(self, way: Way, broadcast: bytes, subjects: Collection[Subject]) -> asyncio.Future[bytes]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        if way.waiting_bytes > WAITING_BYTES:
            self._lose(way, "it does not take them as fast as they come", [subjects])
            answer.set_result(b"")
            return answer
        way.waiting.append((broadcast, answer, subjects))
        way.waiting_bytes += len(broadcast)
        if way.sender is None or way.sender.done():
            way.sender = asyncio.create_task(self._send(way))
        return answer

    async def _send(self, way: Way) -> None:
        while way.waiting or (way.missed and way.address in self._calls.addresses):
            batch, way.waiting, way.waiting_bytes = way.waiting, [], 0
            missed, way.missed = way.missed, set()
            notice = [_notice(missed)] if missed else []
            try:
                answers = (await self._deliver(way, notice + [one[0] for one in batch]))[len(notice) :]
                way.is_late = way.is_losing = False
            except (CallError, ProtocolError) as problem:
                self._lose(way, str(problem), [missed, *(one[2] for one in batch)])
                answers = [b""] * len(batch)
            for (_, future, _), answer in zip(batch, answers, strict=True):
                future.set_result(answer)
            if way.missed and not way.waiting:
                await asyncio.sleep(RETRY_S)

    async def _deliver(self, way: Way, batch: list[bytes]) -> list[bytes]:
        while True:
            try:
                async with asyncio.timeout(None) as way.attempt:
                    return await self._ask(way, batch)
            except TimeoutError:
                log.debug("broadcasts for %s now go to %s", way.address, way.via or way.address)
            finally:
                way.attempt = None

    async def _ask(self, way: Way, batch: list[bytes]) -> list[bytes]:
        """The connection may still owe the replies to an attempt that a change of the route has ended."""
        via, (address, kind) = way.via, way.connection
        if via:  # after the partition, TCP's back-off would delay the direct connection for seconds
            self._calls.disconnect(way.address, BROADCAST)
        frames = [questions.hear(msgpack.packb([(FORWARD, way.place, one)]) if via else one) for one in batch]
        timeout_ms, is_patient = ASK_MS + sum(map(len, frames)) // BYTES_PER_MS_LEAST, not way.is_losing
        replies = await self._calls.ask_many(address, frames, timeout_ms=timeout_ms, kind=kind, is_patient=is_patient)
        answers = [questions.call_answered(reply) for reply, _ in replies]
        if via and not all(answers):
            raise CallError(f"{via} could not forward them")
        return answers

    def _lose(self, way: Way, why: str, lost: Sequence[Collection[Subject]]) -> None:
        if not way.is_losing:
            log.warning("subscribers at %s may miss messages: %.200s", way.address, why)
        way.is_losing = way.is_late = True
        for subjects in lost:
            if len(way.missed) <= SUBJECTS_MOST:
                way.missed.update(subjects)


def _notice(missed: set[Subject]) -> bytes:
    packed: bytes = msgpack.packb([(MISSED, list(missed) if len(missed) <= SUBJECTS_MOST else None)])
    return packed
