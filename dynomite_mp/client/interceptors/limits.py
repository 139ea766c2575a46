"""Shedding load before it leaves: by a rate, by what is in flight, or because replies have become slow."""

import random
import threading
import time
from collections.abc import Callable, Collection
from typing import Any, Final

from dynomite_mp.client.calls import Call, Proceed
from dynomite_mp.client.errors import ThrottledError
from dynomite_mp.client.shapes import text_of

FIRST_WAIT_S, LONGEST_WAIT_S = 0.001, 10.0
SHED_MOST: Final = 0.95  # the rest shows when it is over
SHED_STEP: Final = 0.1


class Refusals:
    """Each in a row names twice the wait of the one before."""

    def __init__(self) -> None:
        self._wait_s = 0.0

    def end(self) -> None:
        self._wait_s = 0.0

    def next(self, why: str, at_least_s: float = FIRST_WAIT_S) -> ThrottledError:
        self._wait_s = max(at_least_s, min(2 * self._wait_s, LONGEST_WAIT_S))
        return ThrottledError(f"{why}; send it again in {self._wait_s:.3f} s", self._wait_s)


class Quota:
    """So many commands a second, of all that match; clients that are given the same object share it. A batch is let
    through or refused whole, and one that is larger than the burst is paid for afterwards."""

    def __init__(
        self,
        per_second: float,
        *,
        burst: float | None = None,
        application: str = "",
        commands: Collection[str] = (),
        key_prefix: str = "",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        if per_second <= 0:
            raise ValueError(f"per_second is {per_second}; it has to be above 0")
        self._per_second = per_second
        self._burst = self._left = max(per_second / 10, 1) if burst is None else burst
        self._application = application
        self._commands = {name.upper() for name in commands}
        self._prefix = key_prefix.encode()
        self._clock = clock
        self._filled_s = clock()
        self._refusals = Refusals()
        self._lock = threading.Lock()

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        if self._application in ("", call.application) and (cost := self._cost_of(call)):
            self._pay(cost)
        return await proceed()

    def _cost_of(self, call: Call) -> int:
        cost = 0
        for args, _ in call.commands:
            shape = call.shape_of(args)
            if not self._commands or shape.name in self._commands:
                keys = (key if isinstance(key, bytes) else text_of(key).encode() for key in shape.keys_in(args))
                cost += not self._prefix or any(key.startswith(self._prefix) for key in keys)
        return cost

    def _pay(self, cost: int) -> None:
        with self._lock:
            before_s, self._filled_s = self._filled_s, self._clock()
            self._left = min(self._burst, self._left + (self._filled_s - before_s) * self._per_second)
            if (missing := min(cost, self._burst) - self._left) > 0:
                why = f"over the quota of {self._per_second:g} commands a second"
                raise self._refusals.next(why, missing / self._per_second)
            self._left -= cost
            self._refusals.end()


class ConcurrencyLimit:
    """So many operations at once."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._free = threading.Semaphore(most)
        self._refusals = Refusals()

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        if not self._free.acquire(blocking=False):
            raise self._refusals.next(f"{self._most} operations are under way")
        self._refusals.end()
        try:
            return await proceed()
        finally:
            self._free.release()


class AdaptiveShedding:
    """When even the quickest operation of an interval has taken longer than `target_s`, there is a queue that does not
    empty: a tenth more is refused then, and else a tenth less. Batches and blocking commands are not measured."""

    def __init__(
        self,
        target_s: float = 0.05,
        interval_s: float = 0.1,
        seed: int | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._target_s = target_s
        self._interval_s = interval_s
        self._random = random.Random(seed)
        self._clock = clock
        self._judged_s = clock()
        self._quickest_s = float("inf")
        self._refusals = Refusals()
        self.share = 0.0
        """That is refused."""

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        if self._random.random() < self.share:
            raise self._refusals.next(f"replies take longer than {self._target_s:g} s", self._target_s)
        self._refusals.end()
        began_s = self._clock()
        try:
            return await proceed()
        finally:
            if not call.is_batch and not call.shape_of(call.commands[0][0]).may_block:
                self._note(began_s, self._clock())

    def _note(self, began_s: float, now_s: float) -> None:
        self._quickest_s = min(self._quickest_s, now_s - began_s)
        if now_s - self._judged_s >= self._interval_s:
            step = SHED_STEP if self._quickest_s > self._target_s else -SHED_STEP
            self.share = min(max(round(self.share + step, 2), 0.0), SHED_MOST)
            self._judged_s, self._quickest_s = now_s, float("inf")
