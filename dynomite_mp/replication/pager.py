"""The size of a copy's pages, and the parts in which a large one arrives. All copiers share this."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final, Generic, TypeVar

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.ipc.bulletin import REFUSED_VALUE
from dynomite_mp.protocol.log.entries import COMMAND, KEYS, KIND, MODIFY, OVERWRITE, Write
from dynomite_mp.protocol.log.messages import Values
from dynomite_mp.protocol.log.moves import Pulled

PAGE_BYTES: Final = 1 << 20
PAGE_BYTES_MOST: Final = 8 * PAGE_BYTES  # the source enforces it, because the last page does not predict the next
PAGE_KEYS_FIRST, PAGE_KEYS_MOST = 16, 4096
SKIPPED_MOST: Final = 64
PUT_BYTES: Final = 8 << 20  # of one message; the io worker copies it in one turn
TRANSACTION_BYTES_MOST: Final = 768 << 20  # Redis closes a connection that has queued 1 GiB

Answer = TypeVar("Answer", Values, Pulled)


def next_page_keys(page_keys: int, page: Sequence[Write], keys_most: int, bytes_most: int = PAGE_BYTES) -> int:
    """Return how many keys to ask for after this page. The source's clients wait while it reads one."""
    size_bytes = sum(len(write[COMMAND]) for write in page)
    return max(1, min(2 * page_keys, keys_most, page_keys * bytes_most // max(size_bytes, 1)))


def fitting(datastore: Datastore, keys: Sequence[bytes]) -> Job[int]:
    """Return how many of these keys make a page."""
    if len(keys) <= PAGE_KEYS_FIRST:
        return len(keys)
    return max(PAGE_KEYS_FIRST, (yield from datastore.fitting(keys, PAGE_BYTES_MOST)))


def in_parts(writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
    start = size_bytes = 0
    for at, write in enumerate(writes, 1):
        size_bytes += len(write[COMMAND])
        if size_bytes >= PUT_BYTES or at == len(writes):
            yield writes[start:at]
            start, size_bytes = at, 0


def in_transactions(writes: Sequence[Write]) -> Iterator[tuple[Sequence[Write], bool]]:
    """Yield parts that end between two values, so that a crash leaves the old value or the new one. Only a value that
    no transaction can hold is divided. With each part comes whether it ends a value."""
    start = size_bytes = 0
    for at, write in enumerate(writes, 1):
        size_bytes += len(write[COMMAND])
        is_whole = at == len(writes) or writes[at][KIND] == OVERWRITE
        if size_bytes >= (PUT_BYTES if is_whole else TRANSACTION_BYTES_MOST) or at == len(writes):
            yield writes[start:at], is_whole
            start, size_bytes = at, 0


def may_be_partial(writes: Sequence[Write], refused: Collection[bytes]) -> bool:
    """Return whether a refused value has several commands. The first one may then have removed the old value."""
    return any(write[KIND] == MODIFY and write[KEYS][0] in refused for write in writes)


class Pager(Generic[Answer]):
    """What a receiver learns from each answer for its next request."""

    def __init__(self) -> None:
        self.is_portable = False
        self.trouble = ""
        self.begin_scan()

    def begin_scan(self) -> None:
        self.page_keys = PAGE_KEYS_FIRST
        self._large: dict[bytes, None] = {}
        self._parts: list[Answer] = []  # of the answer that is arriving

    def skipped(self, dirty: Collection[bytes]) -> list[bytes]:
        """Return the large keys that the receiver already has. A scan may list a key twice."""
        return [key for key in self._large if key not in dirty]

    def resize(self, page: Sequence[Write], keys_most: int, bytes_most: int = PAGE_BYTES) -> None:
        self.page_keys = next_page_keys(self.page_keys, page, keys_most, bytes_most)

    def join(self, part: Answer) -> Answer | None:
        """Return the whole answer with its last part. If its start was lost, the receiver has to ask again."""
        parts = self._parts = self._parts if part.part else []
        if part.part != len(parts) or (parts and (parts[0].number, parts[0].seq) != (part.number, part.seq)):
            return None
        parts.append(part)
        if part.has_more:
            return None
        self._parts = []
        return part._replace(writes=[write for one in parts for write in one.writes or ()]) if part.part else part

    def note_large(self, page: Sequence[Write]) -> None:
        if len(self._large) < SKIPPED_MOST:
            large = (write[KEYS] for write in page if len(write[COMMAND]) > PAGE_BYTES)
            self._large |= {keys[0]: None for keys in large if len(keys) == 1}

    def note_refused(self, keys: Collection[bytes], refusal: str, *, were_portable: bool) -> None:
        """Record which stored values the datastore has refused. After a refusal, ask for the portable form."""
        is_stuck = keys and were_portable
        self.trouble = f"{REFUSED_VALUE} {next(iter(keys))!r:.200}: {refusal}" if is_stuck else ""
        self.is_portable = self.is_portable or bool(keys)
