"""Question: a datastore query as a generator that yields requests and interprets replies, independent of any I/O.

    def count() -> Question[int]:                        a generator, defined by a dialect
        (size,) = yield Requests((b"...",), 1)
        return int(size)

    await answer(count(), exchange)                      `exchange` sends to the local datastore, or to another node's

The queries are in datastore.dialect, and the connections are in workers.replication.store_client.
"""

from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeVar

from dynomite_mp.errors import StoreError

T = TypeVar("T")


class Requests(NamedTuple):
    """Requests that are sent together as one pipeline."""

    payloads: Sequence[bytes]
    replies: int
    """The number of replies. It equals the number of payloads, unless a payload holds several commands."""
    pause_s: float = 0.0
    """The delay before the requests are sent to the local datastore."""
    patience_s: float = 0.0
    """Extra time that is allowed for the replies."""


class ElementPage(NamedTuple):
    """One page of a client's scan of a hash, set or sorted set."""

    cursor: bytes
    elements: list[bytes]
    is_continued: bool
    """False if the client's cursor came from another datastore, so that this page must be discarded."""


class Held(NamedTuple):
    """A compact summary of a key as clients see it: its digest and expiry."""

    digest: int
    """The value's digest, independent of its encoding. It is never 0."""
    expires_ms: int
    """Unix time; negative means never."""


class Value(NamedTuple):
    """A key's value and expiry, for copying to another datastore of the same kind."""

    content: bytes | None
    """None: there is no such key."""
    expires_ms: int
    """Unix time; negative means never."""
    kind: bytes = b""
    """The key's type, or the flags of a memcached item."""
    elements: Sequence[bytes] = ()
    """Replaces `content` for a datastore that does not accept the value in one piece."""


Question = Generator[Requests, list[Any], T]
"""The generator receives replies as the dialect's parser returns them. Errors are among them as values."""
Exchange = Callable[[Requests], Awaitable[list[Any]]]


class Refused(StoreError):
    """The datastore refused a command with a client's arguments. The detail is the error for the client."""


class DatastoreUnreachable(StoreError):
    """The datastore does not answer now, or refuses to."""


class DatastoreLoading(DatastoreUnreachable):
    """The datastore is loading its data. It will answer afterwards, however long that takes."""


def in_steps(steps: Generator[None, None, T]) -> Question[T]:
    """Run a long computation with an empty exchange after each step, during which other tasks can run."""
    try:
        while True:
            next(steps)
            yield Requests((), 0)
    except StopIteration as end:
        found: T = end.value
        return found


async def answer(question: Question[T], exchange: Exchange) -> T:
    """Run the question to completion through `exchange`, and return its result."""
    try:
        asked = next(question)
        while True:
            asked = question.send(await exchange(asked))
    except StopIteration as end:
        found: T = end.value
        return found


class Detail(IntEnum):
    """What a digest covers of a consumer group. Each level includes those before it. Nodes exchange the numbers."""

    BASIC = 0
    """Its name, its last delivered id, and the number of its pending entries."""
    LAG = 1
    """Its lag, which only datastores of one version count alike."""
    PENDING = 2
    """The ids and consumers of its pending entries. Concurrent reads in two datacenters leave them different."""


BATCH_BYTES: Final = 4 << 20


def batches_by_size(items: Sequence[T], sizes: Sequence[int]) -> Iterator[Sequence[T]]:
    """Divide the items into batches of at most BATCH_BYTES. A larger item is alone in its batch."""
    start = total = 0
    for at, size in enumerate(sizes):
        if at > start and total + size > BATCH_BYTES:
            yield items[start:at]
            start, total = at, 0
        total += size
    if items:
        yield items[start:]
