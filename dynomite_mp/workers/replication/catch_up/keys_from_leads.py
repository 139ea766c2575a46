"""Keys by the tens of thousands a second for a datastore that lacks them: each from the node that leads it.

    fetch([keys]) --KEY_WANT--> io workers --"publish k"--> the lead of k --its value, in order with its writes--> here
                  <-KEY_CAME--- what has not come

The lead's value holds all writes that it has told before, and those it tells later come later: so nothing waits
meanwhile, as writes do while workers.replication.key_copies.copies fetches a key.

What it is not: no second attempt is made here; who calls copies the rest by key_copies.copies. This node must not lead
the keys itself.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

ANSWER_S: Final = 30.0


@dataclass(slots=True)
class _Question:
    waiting: int  # io workers that have not answered
    is_done: asyncio.Event = field(default_factory=asyncio.Event)
    failed: list[bytes] = field(default_factory=list)


class KeysFromLeads:
    """One a replication process. `io(index)` is the proxy of an io worker."""

    def __init__(self, io: Callable[[int], Any], io_workers: int) -> None:
        self._io = io
        self._io_workers = io_workers
        self._ids = itertools.count(1)
        self._questions: dict[int, _Question] = {}

    async def fetch(self, keys: Sequence[bytes], datacenter: str = "") -> list[bytes]:
        """Returns when they are as their leads have them; those that could not be had."""
        copy_id = next(self._ids)
        question = self._questions[copy_id] = _Question(self._io_workers)
        try:
            for index in range(self._io_workers):
                self._io(index).key_want(copy_id, keys, datacenter)
            async with asyncio.timeout(ANSWER_S):
                await question.is_done.wait()
        except TimeoutError:  # an io worker has been restarted
            return list(keys)
        finally:
            del self._questions[copy_id]
        return question.failed

    def on_came(self, copy_id: int, failed: Iterable[bytes]) -> None:
        question = self._questions.get(copy_id)
        if question is None:
            return
        question.failed += failed
        question.waiting -= 1
        if question.waiting == 0:
            question.is_done.set()
