"""Clients of a simulated cluster: each asks one thing after the other, and keeps the ledger of tests.load.

    ask --> node --> reply: booked; a wrong one is a complaint
                 --> error: not executed, if it says so; else the outcome stays unknown
                 --> connection lost, or no answer: unknown; the client goes on, at another node if its own is away

What it is not: it repeats no request.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Final

import hiredis

from dynomite_mp.errors import Fate
from dynomite_mp.proto.redis.refusals import fate
from tests.kit.load.steady_ledger import Ledger, Operation

from .plugs import CallPlug
from .told import Told
from .wires import Wires

PATIENCE_S: Final = 10.0
AGAIN_S: Final = 0.1
SHARED: Final = (b"shared-a", b"shared-b")
MELEE: Final[dict[bytes, tuple[tuple[bytes, ...], ...]]] = {
    b"melee-number": ((b"SET", b"%n"), (b"INCR",), (b"INCR",), (b"INCRBY", b"%n"), (b"DEL",), (b"GET",)),
    b"melee-text": (
        (b"SET", b"%n"),
        (b"APPEND", b"1"),
        (b"APPEND", b"2"),
        (b"DEL",),
        (b"SET", b"%n", b"NX"),
        (b"GET",),
    ),
    b"melee-list": ((b"LPUSH", b"%n"), (b"RPUSH", b"%n"), (b"LPOP",), (b"RPOP",), (b"DEL",), (b"LLEN",)),
}
"""Keys that all clients write as they like, and how; `%n` is any number. What they hold in the end is any of that; but
all replicas hold the same."""
MELEE_SHARE: Final = 0.2
LOOK_SHARE: Final = 0.15
"""Of the requests that read what other clients have written."""
NOT_BOOKED: Final = ("MELEE", "LOOK", "RESET")
RESET_SHARE: Final = 0.1
"""Of the requests that could delete a client's counter, of which all is known then."""
BURST_SHARE: Final = 0.6
"""Of the requests that follow the last reply at once."""
ROAMING_SHARE: Final = 0.05
"""Of the replies after which a client goes to another node; what it wrote is there by then."""
ROAMING_S: Final = (0.03, 0.1)
KEYS: Final = 4
VALUE_BYTES: Final = 24


class Client:
    """One connection at a time, one request at a time."""

    def __init__(
        self,
        number: int,
        host: str,
        wires: Wires,
        nodes: Sequence[str],
        rng: Random,
        complain: Callable[[str], Any],
        on_ask: Callable[[], Any],
        told: Told,
        only_counters: Sequence[bytes] = (),
    ) -> None:
        self.name = f"client {number}"
        self.ledger = Ledger(b"c%d-" % number, KEYS, VALUE_BYTES, shared=only_counters or SHARED, delete_share=0.1)
        self._only_counters = only_counters
        self.answered = self.failed = 0
        self.errors: dict[str, int] = {}
        self._host = host
        self._wires = wires
        self._world = wires.world
        self._nodes = list(nodes)  # its own first
        self._rng = rng
        self._complain = complain
        self._on_ask = on_ask
        self._told = told
        self._least = 0
        self._plug: CallPlug | None = None
        self._parser = hiredis.Reader(replyError=Refused)
        self._asked: Operation | None = None
        self._is_over = False
        self._pause_s = 0.0

    def start(self, pause_s: float) -> None:
        """From now on, with such pauses between its requests."""
        self._pause_s = pause_s
        self._connect()

    def finish(self) -> None:
        """What was asked is still waited for."""
        self._is_over = True

    @property
    def is_done(self) -> bool:
        return self._is_over and self._asked is None

    # ---- the connection

    def _connect(self) -> None:
        if self._is_over:
            return
        self._parser = hiredis.Reader(replyError=Refused)
        self._plug = self._wires.call(self._host, self._nodes[0], self._on_data, self._on_end)
        if not self._plug.is_gone:
            self._ask()

    def _on_end(self) -> None:
        self._lose("the connection was lost")

    def _lose(self, why: str) -> None:
        """Whether the request was executed nobody can say."""
        if self._asked is not None:
            self._count(why)
            if self._asked.name == "RESET":
                self.ledger.new_counter()
        self._asked, self._plug = None, None
        self._nodes.append(self._nodes.pop(0))
        self._world.after(AGAIN_S * self._rng.uniform(0.1, 1), self._connect)

    # ---- requests

    def _ask(self) -> None:
        if self._is_over or self._plug is None or self._plug.is_gone or self._asked is not None:
            return
        operation = self._asked = self._choose()
        self._plug.send(hiredis.pack_command(operation.args))
        self._on_ask()
        self._world.after(PATIENCE_S, lambda: self._give_up(operation))

    def _choose(self) -> Operation:
        if self._only_counters:
            key = self._rng.choice(self._only_counters)
            return self._sent(Operation("SHARED", key, (b"INCR", key)))
        dice = self._rng.random()
        if dice < MELEE_SHARE:
            return melee(self._rng, MELEE)
        if dice < MELEE_SHARE + LOOK_SHARE and (keys := self._told.keys()):
            key = self._rng.choice(keys)
            self._least = self._told.least(key, self._world.now_ns)
            return Operation("LOOK", key, (b"GET", key))
        if self.ledger.can_reset and self._rng.random() < RESET_SHARE:
            return Operation("RESET", self.ledger.counter, (b"DEL", self.ledger.counter))
        return self._sent(self.ledger.choose(self._rng, 0.25, 0.45))

    def _sent(self, operation: Operation) -> Operation:
        self.ledger.sent(operation)
        self._told.sent(operation)
        return operation

    def _give_up(self, operation: Operation) -> None:
        if self._asked is operation:
            if operation.name not in NOT_BOOKED:
                self.ledger.timed_out(operation)
            if self._plug is not None:
                self._plug.end()
            self._lose("no answer")

    def _on_data(self, data: bytes) -> None:
        self._parser.feed(data)
        while (reply := self._parser.gets()) is not False:
            operation, self._asked = self._asked, None
            if operation is None:
                self._complain(f"{self.name} got {reply!r}, for which it had not asked")
                return
            self._book(operation, reply)
            if self._rng.random() < ROAMING_SHARE and self._asked is None:
                self._roam()
            else:
                self._world.after(self._next_pause_s(), self._ask)

    def _roam(self) -> None:
        if self._plug is not None:
            self._plug.end()
        self._plug = None
        self._rng.shuffle(self._nodes)
        self._world.after(self._rng.uniform(*ROAMING_S), self._connect)

    def _next_pause_s(self) -> float:
        return 0.0 if self._rng.random() < BURST_SHARE else self._rng.uniform(0, 2 * self._pause_s)

    def _book(self, operation: Operation, reply: Any) -> None:
        if isinstance(reply, Refused):
            self._count(str(reply))
            if operation.name not in NOT_BOOKED and fate(b"-" + str(reply).encode()) & Fate.UNDONE:
                undo(self.ledger, operation)
            if operation.name == "RESET":
                self.ledger.new_counter()
            return
        self.answered += 1
        problem = ""
        if operation.name == "RESET":
            problem = self.ledger.reset(reply)
        if operation.name == "LOOK":
            problem = self._told.problem(operation.key, reply, self._least)
        elif operation.name not in NOT_BOOKED:
            problem = self.ledger.acknowledged(operation, reply)
            self._told.acknowledged(operation, self._world.now_ns)
            if operation.name == "SHARED":
                problem = problem or self._told.given(operation.key, reply)
        if problem:
            self._complain(f"{self.name} at {self._nodes[0]}, {self._world.now_s:.3f} s: {problem}")

    def _count(self, why: str) -> None:
        self.failed += 1
        self.errors[why] = self.errors.get(why, 0) + 1


def melee(rng: Random, rows: Mapping[bytes, Sequence[tuple[bytes, ...]]]) -> Operation:
    key = rng.choice(list(rows))
    command, *args = rng.choice(rows[key])
    return Operation("MELEE", key, (command, key, *(arg.replace(b"%n", b"%d" % rng.randrange(1000)) for arg in args)))


class Refused(Exception):
    """An error reply."""


def undo(ledger: Ledger, operation: Operation) -> None:
    """The node says for certain that it was not executed."""
    entry = ledger.entries[operation.key]
    if operation.name in ("INCR", "SHARED"):
        entry.maybe_more -= 1
    else:
        entry.unknown.discard(operation.sequence)
        entry.deletes.discard(operation.sequence)
