"""Remote calls between the replication processes of two nodes, and requests to another node's datastore.

    calls.ask(address, [payloads])  --REQ------------------> io worker of the node --> its datastore
    calls.call(address, verb, ...)  --REQ DYNO CALL--------> io worker --PEER_CALL--> replication: handlers[verb](...)
                                    <------ msgpack: [DONE, result] or [FAILED, text] or [PENDING, ticket]

Connections to a node are made on first use: one for calls, one for broadcasts and one for other requests, so that no
call waits behind a stream of values. Replies on a connection come in order, so no handler may block it. A call that
takes longer than PENDING_MS is answered with a ticket, which the caller polls with `wait`. `call` hides this.

This module gets the topology through `swap`. It retries nothing and decides nothing.

Invariants: a request is sent at most once. If the reply is lost, the caller gets CallError and cannot know whether the
request was executed. Handlers must therefore be idempotent.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.enums import DataStore
from dynomite_mp.errors import DynomiteError, ProtocolError
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.membership.places import Places
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.dnode import questions
from dynomite_mp.protocol.dnode.frames import ExtensionFields
from dynomite_mp.workers.calls.call_path import CallPath
from dynomite_mp.workers.links.dialling import LIMITED_BOTH_WAYS
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_link import PeerLink

log = logging.getLogger("dynomite_mp.replication")

DONE: Final = 0
FAILED: Final = 1
PENDING: Final = 2

NO_SUCH_VERB: Final = "no such verb"
PENDING_MS = 200
TICKETS_MAX = 10000
ASK_MS = 5000
CONNECT_MS = 30_000  # a call may take an hour, but does not wait that long for a node that is down
TICK_S = 0.010
LOOK_AGAIN_S = 0.02
CALLS, REQUESTS, BROADCAST = 0, 1, 2  # what a connection is for

Reply = tuple[bytes, ExtensionFields | None]
Handler = Callable[..., Awaitable[Any]]


class CallError(DynomiteError):
    """A node could not be asked, or did not answer, or answered an error."""


class NetflixNodeError(CallError):
    """The node runs Netflix Dynomite, so it has no replication process to call."""


class UnknownVerbError(CallError):
    """The node does not know the verb, because it runs an older version."""


@dataclass(frozen=True, slots=True)
class CallWays:
    """Connection settings, the same for all nodes."""

    bind_host: str
    key: NodeKey | None
    is_secured: Callable[[Node, Node], bool]
    deadline_ms: int
    data_store: DataStore = DataStore.REDIS


class PeerCalls:
    """Makes and answers remote calls. Other parts add their verbs to `handlers`. An io worker only asks."""

    def __init__(self, loop: asyncio.AbstractEventLoop, slab: SlabWriter, ways: CallWays) -> None:
        self._loop = loop
        self._ways = ways
        self._nodes: dict[str, Node] = {}
        self._local: Node | None = None
        self._places = Places()
        self._links: dict[tuple[str, int], PeerLink] = {}
        self._changed = asyncio.Event()
        self._tickets: dict[int, asyncio.Task[Any]] = {}
        self._next_ticket = itertools.count(1)
        self.handlers: dict[str, Handler] = {"ping": _ping}
        self.path = CallPath(
            lambda: loop.call_soon(self.path.turn),
            lambda: loop.call_later(TICK_S, self._on_tick),
            slab,
            deadline_ms=ways.deadline_ms,
            data_store=ways.data_store,
        )

    def start(self) -> None:
        self._loop.add_reader(self.path.fd, self.path.turn)

    def close(self) -> None:
        for link in self._links.values():
            link.close()
        for task in self._tickets.values():
            task.cancel()
        self.path.close_all()

    def swap(self, topology: Topology) -> None:
        """Set the nodes that can be called, including this one. Close the connections to nodes that have left."""
        self._local = topology.local
        self._nodes = {node.address: node for node in topology.nodes()}
        self._places = Places(self._nodes.values())
        for (address, _), link in self._links.items():
            link.node = self._nodes.get(address, link.node)
        for address, kind in list(self._links):
            if address not in self._nodes:
                self._links.pop((address, kind)).close()
        self._changed.set()

    def _on_tick(self) -> None:
        if self.path.tick():
            self._loop.call_later(TICK_S, self._on_tick)

    # ---- asking

    async def ask(
        self,
        address: str,
        payload: bytes,
        *,
        is_forward: bool = False,
        extension: bytes | None = None,
        timeout_ms: int = ASK_MS,
    ) -> tuple[bytes, ExtensionFields | None]:
        """Send one request to the node's datastore, or with `is_forward` to its datacenter. Return the raw reply."""
        extensions = None if extension is None else (extension,)
        replies = await self.ask_many(
            address, (payload,), is_forward=is_forward, extensions=extensions, timeout_ms=timeout_ms
        )
        return replies[0]

    async def ask_many(
        self,
        address: str,
        payloads: Sequence[bytes],
        *,
        is_forward: bool = False,
        extensions: Sequence[bytes] | None = None,
        timeout_ms: int = ASK_MS,
        kind: int = REQUESTS,
        is_hasty: bool = False,
        is_ours: bool = False,
        is_patient: bool = False,
    ) -> list[Reply]:
        """Send several requests together and in order, each with its extension. Raise CallError if any gets no reply.

        A Netflix Dynomite node gets no extensions; with `is_ours` it is not asked at all. With `is_hasty`, a failed
        connection attempt raises at once instead of being retried. A connection that has long owed a reply raises at
        once too, unless `is_patient` is set.
        """
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                link = await self._link(address, kind, is_hasty)
                while is_patient and link.conn is not None and link.conn.is_silent:
                    await asyncio.sleep(LOOK_AGAIN_S)
                    link = await self._link(address, kind, is_hasty)
                if not link.is_ours and (
                    is_ours or kind == CALLS or any(payload.startswith(questions.OURS_ONLY) for payload in payloads)
                ):
                    raise NetflixNodeError(f"{address} is a C node", "it cannot be asked")
                replies = await self._send(link, payloads, is_forward, extensions)
        except TimeoutError:
            raise CallError(f"{address} did not answer within {timeout_ms} ms") from None
        answered = [reply for reply in replies if reply is not None]
        if len(answered) < len(replies):
            raise CallError(f"the connection to {address} was lost")
        return answered

    async def _send(
        self, link: PeerLink, payloads: Sequence[bytes], is_forward: bool, extensions: Sequence[bytes] | None
    ) -> list[Reply | None]:
        future: asyncio.Future[list[Reply | None]] = self._loop.create_future()

        def on_done(replies: list[Reply | None]) -> None:
            if not future.done():
                future.set_result(replies)

        assert link.conn is not None
        if self.path.send(link.conn, payloads, on_done, is_forward=is_forward, extensions=extensions) is None:
            raise CallError(f"{link.node.address} is silent")
        return await future

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int = ASK_MS, is_hasty: bool = False) -> Any:
        """Run the node's handler for `verb` and return its result. Raise CallError if it fails or times out."""
        end_s = self._loop.time() + timeout_ms / 1000
        question = [verb, *args]
        while True:
            knows_places = await self._knows_places(address, timeout_ms, end_s, is_hasty)
            told = self._places.named(question) if knows_places else question
            frame = questions.call(msgpack.packb(told, use_bin_type=True))
            left_ms = max(1, int((end_s - self._loop.time()) * 1000))
            reply, _ = (await self.ask_many(address, (frame,), timeout_ms=left_ms, kind=CALLS, is_hasty=is_hasty))[0]
            status, value = _opened(address, reply)
            if status == DONE:
                return value
            if status == FAILED:
                kind = UnknownVerbError if str(value).startswith(NO_SUCH_VERB) else CallError
                raise kind(f"{address}: {verb}: {value}")
            question = ["wait", value]

    async def _knows_places(self, address: str, timeout_ms: int, end_s: float, is_hasty: bool) -> bool:
        """Wait for the call connection, then return whether the node understands the node names of
        membership.places."""
        try:
            async with asyncio.timeout_at(min(end_s, self._loop.time() + CONNECT_MS / 1000)):
                return (await self._link(address, CALLS, is_hasty)).knows_places
        except TimeoutError:
            raise CallError(f"{address} did not answer within {min(timeout_ms, CONNECT_MS)} ms") from None

    async def _link(self, address: str, kind: int, is_hasty: bool) -> PeerLink:
        """Wait until the connection to a node is up, and return it. Raise CallError if the node is not a member."""
        while True:
            link = self._links.get((address, kind)) or self._open(address, kind)
            if link.conn is not None and link.conn.is_up:
                return link
            if is_hasty and link.last_error:
                raise CallError(f"{address}: {link.last_error}")
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_AGAIN_S if is_hasty else None):
                    await self._changed.wait()

    def _open(self, address: str, kind: int) -> PeerLink:
        node = self._nodes.get(address)
        if node is None or self._local is None:
            raise CallError(f"{address} is no node of this cluster")
        ways = self._ways
        link = PeerLink(
            self.path,
            self._loop,
            node,
            kind,
            place=0,
            same_dc=node.dc == self._local.dc,
            bind_host=ways.bind_host,
            key=ways.key if ways.is_secured(self._local, node) else None,
            on_change=lambda _link: self._changed.set(),
            buffers=LIMITED_BOTH_WAYS if node.dc == self._local.dc else (),
        )
        self._links[address, kind] = link
        link.start()
        return link

    @property
    def local_address(self) -> str:
        """The address of this node in the topology."""
        return self._local.address if self._local is not None else ""

    @property
    def addresses(self) -> Sequence[str]:
        """The addresses of all nodes, including this one."""
        return list(self._nodes)

    def is_up(self, address: str) -> bool:
        """Return whether a connection for calls or requests to this node is up."""
        return any(link.is_up for (other, kind), link in self._links.items() if other == address and kind != BROADCAST)

    def has_failed(self, address: str, kind: int) -> bool:
        """Return whether this connection was lost or refused, and has not come up since."""
        link = self._links.get((address, kind))
        return link is not None and not link.is_up and bool(link.last_error)

    def hurry(self, address: str, only: int | None = None) -> None:
        """Retry pending connections to the node now, for example because it has just sent something."""
        for (other, kind), link in self._links.items():
            if other == address and only in (None, kind):
                link.hurry()

    def disconnect(self, address: str, kind: int) -> None:
        """Close a connection that nobody waits for. Its next use opens a new one."""
        if link := self._links.pop((address, kind), None):
            link.close()

    # ---- answering

    async def answer(self, payload: bytes) -> bytes:
        """Return the reply to a PEER_CALL within PENDING_MS: the result, or a ticket if the handler still runs."""
        try:
            verb, *args = self._places.addressed(msgpack.unpackb(payload, raw=False, strict_map_key=False))
            if verb == "wait":
                ticket = int(args[0])
                task = self._tickets.get(ticket)
                if task is None:
                    return _sealed(FAILED, "the node was restarted meanwhile")
            else:
                ticket = 0
                task = self._loop.create_task(_run(self.handlers.get(verb), verb, args))
        except (ValueError, TypeError, msgpack.UnpackException) as problem:
            return _sealed(FAILED, f"not a call: {problem}")
        done, _ = await asyncio.wait((task,), timeout=PENDING_MS / 1000)
        if not done:
            if not ticket:
                ticket = next(self._next_ticket)
                self._tickets[ticket] = task
                self._forget_old()
            return _sealed(PENDING, ticket)
        self._tickets.pop(ticket, None)
        return _sealed(*task.result())

    def _forget_old(self) -> None:
        """Cancel the oldest calls beyond TICKETS_MAX; their callers never collected the result."""
        while len(self._tickets) > TICKETS_MAX:
            self._tickets.pop(next(iter(self._tickets))).cancel()


async def _run(handler: Handler | None, verb: str, args: Sequence[Any]) -> tuple[int, Any]:
    if handler is None:
        return FAILED, f"{NO_SUCH_VERB}: {verb}"
    try:
        return DONE, await handler(*args)
    except Exception as problem:
        # The caller gets the text. An unexpected exception is a defect, so it is logged here too.
        if not isinstance(problem, DynomiteError):
            log.exception("call %s failed", verb)
        return FAILED, f"{type(problem).__name__}: {problem}"


async def _ping(*args: Any) -> list[Any]:
    """Echo the arguments, to show that the replication process is alive."""
    return list(args)


def _sealed(status: int, value: Any) -> bytes:
    return questions.answer_of(msgpack.packb([status, value], use_bin_type=True))


def _opened(address: str, reply: bytes) -> tuple[int, Any]:
    try:
        answer = questions.call_answered(reply)
    except ProtocolError as refusal:
        raise CallError(f"{address}: {refusal}") from None
    status, value = msgpack.unpackb(answer, raw=False, strict_map_key=False)
    return int(status), value
