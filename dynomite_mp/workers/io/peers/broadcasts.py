"""Broadcasts between io workers, within a node or across nodes: Pub/Sub messages, key changes and queries.

    ask(whom, verb, args) --> handlers[verb] in this worker, at once
                          --> one batch for all calls of one event loop iteration: relay

This module also carries the worker's calls to its own replication process. The handler of a verb defines its meaning.

Invariants: broadcasts to the same `whom` keep their order. An unreachable worker misses them and gives no answer.
It is later told the subjects of those that have one. A batch for other nodes ends with NUMBER, its sender and a rising
number. A node runs no batch twice or after a later one, on whichever routes they arrive.
"""

import asyncio
import io
import itertools
import secrets
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.protocol.dnode.questions import OWN_NODE, WITH_OWN_NODE, answer_of
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.relay import FORWARD, Relay, Subject

NUMBER: Final = "number"
SENDERS_MOST: Final = 10_000  # each start of an io worker adds one

Answered = Callable[[bytes], object]
Asked = tuple[tuple[Any, ...], list[Any], asyncio.Future[list[Any]]]


class Broadcasts:
    """Sends broadcasts. `peer_call(id, address, payload)` calls the replication process; `answered` gets the reply."""

    def __init__(self, path: RequestPath, peer_call: Callable[[int, str, bytes], bool], relay: Relay) -> None:
        self._path = path
        self._peer_call = peer_call
        self._relay = relay
        self._telling: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()
        self._calls: dict[int, tuple[Answered, float]] = {}
        self._unsent: dict[str, list[Asked]] = {}
        self._sender = secrets.randbits(63)
        self._numbers = itertools.count(1)
        self._last_numbers: dict[int, int] = {}  # by sender, the least recent first
        self.set_routes = relay.set_routes
        self.set_unreachable = relay.set_unreachable
        self.awaited = relay.awaited
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.subject_words: dict[str, int] = {}
        """By verb: how many of its first arguments are the subject."""
        self.place = ""
        self.is_alone = True
        path.questions.on_hear = self._from_node

    def call(self, question: tuple[Any, ...], wait_s: float, answered: Answered) -> None:
        """Call the replication process. `answered` gets empty bytes if no answer comes."""
        call_id = self._path.questions.take_id()
        if self._peer_call(call_id, "", msgpack.packb(question)):
            self._calls[call_id] = answered, self._loop.time() + wait_s
        else:
            answered(b"")

    def answered(self, call_id: int, answer: bytes) -> None:
        if call_id in self._calls:
            self._path.command_path.make_way()
            self._calls.pop(call_id)[0](answer)
        else:
            self._path.questions.answer(call_id, answer)

    def expire(self) -> None:
        now_s = self._loop.time()
        for call_id in [call_id for call_id, (_, end_s) in self._calls.items() if end_s < now_s]:
            self.answered(call_id, b"")

    def ask(self, whom: str, verb: str, *args: Any) -> asyncio.Future[list[Any]]:
        """Broadcast `verb` to a scope (such as those in WITH_OWN_NODE) or to the place of one node.

        The future gets the answer of each io worker that has one. The caller need not await it.
        """
        future: asyncio.Future[list[Any]] = self._loop.create_future()
        if whom == self.place or self.is_alone:
            whom = OWN_NODE
        own = self.handlers[verb](*args) if whom in WITH_OWN_NODE else None
        answers = [] if own is None else [own]
        if whom == OWN_NODE and not self._relay.workers:
            future.set_result(answers)
            return future
        if not self._unsent:
            self._loop.call_soon(self._send)
            self._path.command_path.make_way()
        self._unsent.setdefault(whom, []).append(((verb, *args), answers, future))
        return future

    def ask_patiently(self, place: str, verb: str, *args: Any) -> asyncio.Future[list[Any]]:
        """Like `ask` for one other node, however long its answer takes. The node may run the handler twice."""
        future: asyncio.Future[list[Any]] = self._loop.create_future()
        call = (verb, *args)
        self._relay.forward(place, msgpack.packb([call]), partial(_share_out, [(call, [], future)]))
        self._path.command_path.make_way()
        return future

    def _send(self) -> None:
        unsent, self._unsent = self._unsent, {}
        for whom, asked in unsent.items():
            calls, words = [one[0] for one in asked], self.subject_words
            subjects = {call[1 : 1 + words[call[0]]] for call in calls if call[0] in words}
            if whom != OWN_NODE:
                calls.append((NUMBER, self._sender, next(self._numbers)))
            self._tell(whom, msgpack.packb(calls), partial(_share_out, asked), subjects)

    def _tell(self, whom: str, broadcast: bytes, answered: Answered, subjects: Collection[Subject] = ()) -> None:
        async def tell() -> None:
            answers = await self._relay.tell(whom, broadcast, subjects)
            self._path.command_path.make_way()
            answered(answers)

        task = self._loop.create_task(tell())
        self._telling.add(task)
        task.add_done_callback(self._telling.discard)
        self._path.command_path.make_way()

    def _from_node(self, call_id: int, _address: str, broadcast: bytes) -> bool:
        def answer(own: bytes, others: bytes = b"") -> None:
            self._path.questions.answer(call_id, answer_of(own + others))

        asked = msgpack.unpackb(broadcast)
        verb, *args = asked[-1]
        if verb == FORWARD:
            self._relay.forward(args[0], args[1], answer)
            self._path.command_path.make_way()
        elif verb == NUMBER and not self._note_number(*args):
            answer(msgpack.packb([None] * len(asked)))
        elif self._relay.workers:
            self._tell(OWN_NODE, broadcast, partial(answer, self._run(asked)))
        else:
            answer(self._run(asked))
        return True

    def _note_number(self, sender: int, number: int) -> bool:
        """Return whether the batch is new. All connections of other nodes lead to the same io worker."""
        last = self._last_numbers.pop(sender, 0)
        self._last_numbers[sender] = max(last, number)
        if len(self._last_numbers) > SENDERS_MOST:
            del self._last_numbers[next(iter(self._last_numbers))]
        return number > last

    def hear(self, broadcast: bytes) -> bytes:
        """Run the handlers for a batch of broadcasts. An unknown verb, as from a newer release, gets no answer."""
        return self._run(msgpack.unpackb(broadcast))

    def _run(self, asked: list[list[Any]]) -> bytes:
        packed: bytes = msgpack.packb(
            [self.handlers[verb](*args) if verb in self.handlers else None for verb, *args in asked]
        )
        return packed


def _share_out(asked: list[Asked], packed: bytes) -> None:
    workers = list(msgpack.Unpacker(io.BytesIO(packed), read_size=len(packed) + 1, max_buffer_size=0))
    for place, (_, own, future) in enumerate(asked):
        if not future.done():
            future.set_result(own + [answers[place] for answers in workers if answers[place] is not None])
