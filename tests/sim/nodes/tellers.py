"""Clients of a simulated cluster that send transactions, and scripts with keys that they do not declare: each moves an
amount and adds its number to a list.

The keys have one hash tag, as those of a database from 1 up have one token. What it is not: it repeats no transaction.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, Final

import hiredis

from .clients import AGAIN_S, BURST_SHARE, PATIENCE_S
from .plugs import CallPlug
from .store_commands import EACH_ARGUMENT, Keys
from .wires import Wires

ACCOUNTS: Final = tuple(b"{bank}account-%d" % number for number in range(5))
LISTS: Final = tuple(b"{bank}list-%d" % number for number in range(20))


class Bank:
    """What all tellers of a run were told."""

    def __init__(self) -> None:
        self.asked = 0
        self.acknowledged: dict[int, float] = {}

    def lost_or_doubled(self, keys: Keys) -> Iterator[str]:
        times = Counter(int(number) for name in LISTS for number in keys.get(name) or ())
        yield from (f"transaction {number} is there {count} times" for number, count in times.items() if count > 1)
        for number in sorted(self.acknowledged.keys() - times.keys()):
            yield f"transaction {number}, acknowledged at {self.acknowledged[number]:.4f} s, is not there"

    def halves(self, keys: Keys) -> Iterator[str]:
        """Each transaction adds nothing to the accounts together."""
        if total := sum(int(keys.get(name) or 0) for name in ACCOUNTS):
            yield f"the accounts add up to {total}"


class Teller:
    """One connection at a time, one transaction at a time."""

    def __init__(
        self, bank: Bank, host: str, wires: Wires, nodes: Sequence[str], rng: Random, on_ask: Callable[[], Any]
    ) -> None:
        self._bank = bank
        self._host = host
        self._wires = wires
        self._world = wires.world
        self._nodes = list(nodes)
        self._rng = rng
        self._on_ask = on_ask
        self._plug: CallPlug | None = None
        self._parser = hiredis.Reader()
        self._asked: int | None = None
        self._owed = 0  # replies
        self._is_over = False
        self._pause_s = 0.0

    def start(self, pause_s: float) -> None:
        self._pause_s = pause_s
        self._connect()

    def finish(self) -> None:
        self._is_over = True

    @property
    def is_done(self) -> bool:
        return self._is_over and self._asked is None

    def _connect(self) -> None:
        if not self._is_over:
            self._parser = hiredis.Reader()
            self._plug = self._wires.call(self._host, self._nodes[0], self._on_data, self._lose)
            self._ask()

    def _lose(self) -> None:
        self._asked, self._plug = None, None
        self._nodes.append(self._nodes.pop(0))
        self._world.after(AGAIN_S * self._rng.uniform(0.1, 1), self._connect)

    def _ask(self) -> None:
        if self._is_over or self._plug is None or self._plug.is_gone or self._asked is not None:
            return
        number = self._asked = self._bank.asked
        self._bank.asked += 1
        source, target = self._rng.sample(ACCOUNTS, 2)
        entry = b"RPUSH", LISTS[number % len(LISTS)], b"%d" % number
        calls = (b"INCRBY", source, b"-1"), (b"INCRBY", target, b"1"), entry
        script = b"EVAL", EACH_ARGUMENT, b"1", b"{bank}", *map(b" ".join, calls)
        requests = self._rng.choice(([script], [(b"MULTI",), *calls, (b"EXEC",)]))
        self._owed = len(requests)
        self._plug.send(b"".join(map(hiredis.pack_command, requests)))
        self._on_ask()
        self._world.after(PATIENCE_S, lambda: self._give_up(number))

    def _give_up(self, number: int) -> None:
        if self._asked == number and self._plug is not None:
            self._plug.end()
            self._lose()

    def _on_data(self, data: bytes) -> None:
        self._parser.feed(data)
        while (reply := self._parser.gets()) is not False:
            self._owed -= 1
            if not self._owed and self._asked is not None:
                if isinstance(reply, list | int):
                    self._bank.acknowledged[self._asked] = self._world.now_s
                self._asked = None
                is_burst = self._rng.random() < BURST_SHARE
                self._world.after(0.0 if is_burst else self._rng.uniform(0, 2 * self._pause_s), self._ask)
