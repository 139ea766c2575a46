"""A question to a datastore: what is sent, and what the replies mean. Who carries it, and where to, is not known here.

    def count() -> Question[int]:                        a generator, of a dialect
        (size,) = yield Requests((b"...",), 1)
        return int(size)

    await answer(count(), exchange)                      `exchange` sends to the own datastore, or to another node's

Not here: the questions themselves (store.dialect), connections (workers.replication.store_client).
"""

from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import Any, NamedTuple, TypeVar

from dynomite_mp.errors import StoreError

T = TypeVar("T")


class Requests(NamedTuple):
    """What leaves together."""

    payloads: Sequence[bytes]
    replies: int
    """As many as payloads, but where one of them holds several commands."""
    pause_s: float = 0.0
    """Before they leave for the own datastore."""
    patience_s: float = 0.0
    """Its replies may take so much longer than others."""


class ElementPage(NamedTuple):
    """One page of a client's scan of a hash, set or sorted set."""

    cursor: bytes
    elements: list[bytes]
    is_continued: bool
    """False if the client's cursor came from another datastore, so that this page must be discarded."""


class Held(NamedTuple):
    """A key as a client sees it, in a few bytes."""

    digest: int
    """Of its value: equal wherever clients see the same, however it is kept. Never 0."""
    expires_ms: int
    """Since 1970; negative: never."""


class Value(NamedTuple):
    """A key on its way to another datastore of the same kind."""

    content: bytes | None
    """None: there is no such key."""
    expires_ms: int
    """Since 1970; negative: never."""
    kind: bytes = b""
    """Its type; of memcached its flags."""
    elements: Sequence[bytes] = ()
    """Instead of the content: for a datastore that does not take that in one piece."""


class Progress(NamedTuple):
    """Of a datastore that copies another one."""

    is_following: bool
    """It has what the other one had when the copy began, and takes what is written there."""
    offset: int
    """How far it is in the other one's stream of writes."""


Question = Generator[Requests, list[Any], T]
"""Replies are those that the dialect's parser makes of the bytes; refusals are among them, as values."""
Exchange = Callable[[Requests], Awaitable[list[Any]]]


class Refused(StoreError):
    """What a client has asked for in its own words; the detail is the error for the client."""


class DatastoreUnreachable(StoreError):
    """The datastore does not answer now, or refuses to."""


class DatastoreLoading(DatastoreUnreachable):
    """It is reading its data, and will answer when it has done so, however long that takes."""


async def answer(question: Question[T], exchange: Exchange) -> T:
    """What the question comes to, after as many exchanges as it takes."""
    try:
        asked = next(question)
        while True:
            asked = question.send(await exchange(asked))
    except StopIteration as end:
        found: T = end.value
        return found
