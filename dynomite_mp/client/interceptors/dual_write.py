"""Writes go to a second cluster as well, for a move or a trial. The application neither waits for it nor hears of it.

    a write that has succeeded --> queue, bounded --> one thread: in order, in batches --> shadow

What depends on chance or waits (SPOP, BLPOP) would do something else there, and is left out.
"""

import logging
import os
import queue
import threading
import zlib
from typing import Any, Final

import redis

from dynomite_mp.client.calls import Call, Proceed
from dynomite_mp.client.shapes import Args, Shape, text_of

log = logging.getLogger("dynomite_mp.client")

AT_ONCE: Final = 500


class DualWrite:
    """`shadow` is a sync client, also beside one for asyncio. `percent` is the dial, and may be set at any time: it
    goes by the first key, so a key that is mirrored has all its writes there. Those without a key need 100, but for
    scripts."""

    def __init__(self, shadow: redis.Redis, percent: float = 100, queued_most: int = 100_000) -> None:
        self.percent = percent
        self.counts = dict.fromkeys(("mirrored", "failed", "dropped", "left_out"), 0)
        self._shadow = shadow
        self._queued_most = queued_most
        self._queue: queue.Queue[Args] = queue.Queue(queued_most)
        self._pid = 0
        self._lock = threading.Lock()

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        result = await proceed()
        for (args, _), one in zip(call.commands, result if call.is_batch else [result], strict=True):
            shape = call.shape_of(args)
            if shape.is_write and not isinstance(one, Exception) and self._is_dialled(shape, args):
                self._mirror(shape, args)
        return result

    def flush(self) -> None:
        """Returns when the shadow has been sent all."""
        self._queue.join()

    def _is_dialled(self, shape: Shape, args: Args) -> bool:
        if keys := shape.keys_in(args):
            key = keys[0] if isinstance(keys[0], bytes) else text_of(keys[0]).encode()
            return zlib.crc32(key) % 10_000 < self.percent * 100
        return self.percent >= 100 or (self.percent > 0 and shape.name == "SCRIPT LOAD")

    def _mirror(self, shape: Shape, args: Args) -> None:
        if shape.may_block or shape.name == "SPOP":
            self.counts["left_out"] += 1
            return
        with self._lock:
            if self._pid != os.getpid():
                self._pid, self._queue = os.getpid(), queue.Queue(self._queued_most)
                threading.Thread(target=self._send_for_ever, name="dyno shadow", daemon=True).start()
        try:
            self._queue.put_nowait(args)
        except queue.Full:
            self.counts["dropped"] += 1

    def _send_for_ever(self) -> None:
        while True:
            batch = [self._queue.get()]
            batch += [self._queue.get() for _ in range(min(self._queue.qsize(), AT_ONCE))]
            errors = self._send(batch)
            if errors and not self.counts["failed"]:
                log.warning("the shadow misses writes, which are counted from here on: %s", errors[0])
            self.counts["failed"] += len(errors)
            self.counts["mirrored"] += len(batch) - len(errors)
            for _ in batch:
                self._queue.task_done()

    def _send(self, batch: list[Args]) -> list[Exception]:
        try:
            pipeline = self._shadow.pipeline(transaction=False)
            for args in batch:
                pipeline.execute_command(*args)
            return [one for one in pipeline.execute(raise_on_error=False) if isinstance(one, Exception)]
        except Exception as problem:  # whatever it is, the next writes are to go
            return [problem] * len(batch)
