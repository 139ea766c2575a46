"""The replication process's own connections to the local datastore. They never carry client requests.

    count = await store.ask(store.dialect.count())

A dialect (datastore.dialect) builds the requests; this module knows no commands. It sends them on an asyncio stream,
and reconnects after a loss. Work that must be ordered with client writes goes through the io workers instead.

Invariant: a lost connection fails the request that meets it. A caller that does not share its client, and stops at the
first failure, has therefore talked to only one datastore process.
"""

import asyncio
from typing import Any, Final, TypeVar

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable, Question, Requests, answer
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import ACCESS, READ_BYTES, open_store

ANSWER_S: Final = 10.0
REPLIES_PER_S: Final = 100  # lowest rate allowed for in the timeout of a large batch

T = TypeVar("T")

_timeouts: set[asyncio.Timeout] = set()  # of this process's exchanges in flight


def extend_timeouts() -> None:
    """Call this when the datastore reports that it is working. That time does not count against an exchange."""
    until_s = asyncio.get_running_loop().time() + ANSWER_S
    for timeout in _timeouts:
        if not timeout.expired():
            timeout.reschedule(max(timeout.when() or 0, until_s))


class StoreClient:
    """One connection to the datastore. Tasks that share it take turns, one exchange each."""

    def __init__(self, address: DatastoreAddress | None, dialect: Dialect) -> None:
        self.dialect = dialect
        self._address = address
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._turn = asyncio.Lock()

    async def ask(self, question: Question[T]) -> T:
        """Return the answer to a question. Raise DatastoreUnreachable if the datastore does not answer or refuses."""
        return await answer(question, self._exchange_directly)

    async def _exchange_directly(self, asked: Requests) -> list[Any]:
        async with self._turn:
            try:
                return await answer(self.dialect.directly(asked), self._exchange)
            except BaseException:
                self.close()  # late replies would be mistaken for those of the next exchange
                raise

    async def _exchange(self, asked: Requests) -> list[Any]:
        if self._address is None:
            raise DatastoreUnreachable("no datastore is known")
        ACCESS.check()
        if asked.pause_s or not asked.replies:
            await asyncio.sleep(asked.pause_s)
        timeout = asyncio.timeout(ANSWER_S + asked.patience_s + asked.replies / REPLIES_PER_S)
        try:
            async with timeout:
                _timeouts.add(timeout)
                if self._streams is None:
                    self._streams = await open_store(self._address, self.dialect)
                return await self._replies(asked, *self._streams)
        except (OSError, TimeoutError, EOFError) as problem:
            why = str(problem) or "no reply in time"
            raise DatastoreUnreachable(f"datastore at {self._address.address}: {why}") from None
        finally:
            _timeouts.discard(timeout)

    async def _replies(self, asked: Requests, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> list[Any]:
        writer.write(b"".join(asked.payloads))
        parser = self.dialect.replies()
        replies: list[Any] = []
        while len(replies) < asked.replies:
            data = await reader.read(READ_BYTES)
            if not data:
                raise EOFError("closed the connection")
            parser.feed(data)
            while (reply := parser.gets()) is not False:
                replies.append(reply)
        return replies

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None
