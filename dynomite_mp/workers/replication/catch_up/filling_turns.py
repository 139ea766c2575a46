"""Which node is filled first, where all that have the same keys have to be: a new cluster that gets writes while it
starts, or one that lost its power during warm-ups.

    FillingTurns.wait()    asks `filling` of the nodes that have keys of this one
      one of them is whole                      this node is filled from it
      all are to be filled, one had more        they wait for it
      all are to be filled, this one had most   it takes what the others have more, and is whole then

What it is not: it copies nothing (warm_up).

Invariant: of any two nodes that wait only one comes first: what counts is how many keys they had when they began.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from enum import IntEnum
from typing import Any, Final, Protocol

from dynomite_mp.workers.replication.calls import CallError, CNodeError, UnknownVerbError

VERB: Final = "filling"
LOOK_S: Final = 0.1
ANSWER_MS: Final = 1000
AWAY_S: Final = 100.0
"""For so long one that does not answer, or does not know yet, may turn out to be whole."""


class Filled(IntEnum):
    """How far a node's datastore is."""

    UNDECIDED = 0
    FILLING = 1
    WHOLE = 2


class Asker(Protocol):
    """How another node is asked; replication.calls.PeerCalls."""

    handlers: dict[str, Callable[..., Awaitable[Any]]]

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int = ..., is_hasty: bool = ...) -> Any: ...


class FillingTurns:
    """One a replication process. `sharing()`: addresses of the nodes that have keys of this one."""

    def __init__(self, calls: Asker, local_address: Callable[[], str], sharing: Callable[[], Iterable[str]]) -> None:
        self._calls = calls
        self._local_address = local_address
        self._sharing = sharing
        self._keys = 0
        self.filling: frozenset[str] = frozenset()  # addresses of the others that are to be filled themselves
        self.state = Filled.UNDECIDED
        calls.handlers[VERB] = self._on_filling

    def look_anew(self) -> None:
        """Whether this node is to be filled is not known, nor what the others are by now."""
        self.filling = frozenset()
        self.state = Filled.UNDECIDED

    def begin(self, keys: int) -> None:
        """This node is to be filled, and has so many keys."""
        self._keys = keys
        self.state = Filled.FILLING

    async def _on_filling(self) -> list[int]:
        return [self.state, self._keys]

    async def wait(self) -> bool:
        """Whether there is somebody to be filled from; if not, this node comes first."""
        end_s = asyncio.get_running_loop().time() + AWAY_S
        while True:
            others = {address: self._ask(address) for address in self._sharing()}
            found = dict(zip(others, await asyncio.gather(*others.values()), strict=True))
            filling = {address: keys for address, (state, keys) in found.items() if state is Filled.FILLING}
            self.filling = frozenset(filling)
            if any(state is Filled.WHOLE for state, _ in found.values()):
                return True
            is_known = len(filling) == len(found) or asyncio.get_running_loop().time() > end_s
            most = max(((keys, address) for address, keys in filling.items()), default=(0, ""))
            if is_known and (self._keys, self._local_address()) >= most:
                return False
            await asyncio.sleep(LOOK_S)

    async def is_whole(self, address: str) -> bool:
        return (await self._ask(address))[0] is Filled.WHOLE

    async def _ask(self, address: str) -> tuple[Filled, int]:
        try:
            state, keys = await self._calls.call(address, VERB, timeout_ms=ANSWER_MS, is_hasty=True)
            return Filled(state), int(keys)
        except (CNodeError, UnknownVerbError):
            return Filled.WHOLE, 0  # as far as anybody can tell
        except CallError:
            return Filled.UNDECIDED, 0
