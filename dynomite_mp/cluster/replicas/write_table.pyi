from collections.abc import Sequence
from typing import Any, final

from typing_extensions import Buffer

WRITE_OVERWRITE: int
WRITE_COMMUTE: int
WRITE_ORDERED: int
WRITE_WHOLE: int
FAMILY_NONE: int
FAMILY_MIXED: int
NOTE_APPLY: int
NOTE_APPLY_AND_COPY: int
NOTE_STALE: int
NOTE_DUPLICATE: int
NOTE_SKIP_AND_COPY: int
COMES_FIRST: int
COMES_UNSEEN: int
COMES_AGAIN: int
ENTRY_DISORDERED: int
ENTRY_LACKING: int

_Id = tuple[int, int, int, int]

@final
class WriteTable:
    """`buckets`, `buckets_most` (0: no more than that) and `recents` are powers of two; stamps up to `floor` count as
    forgotten from the start. `memory`: a buffer of memory_bytes(recents) zeros, or what a table before left there."""

    def __init__(
        self,
        floor: int,
        *,
        buckets: int = 8192,
        buckets_most: int = 0,
        recents: int = 65536,
        memory: Buffer | None = None,
    ) -> None: ...
    @property
    def newest(self) -> int: ...
    def note_key(self, key: bytes, klass: int, id: _Id, stamp: int, *, family: int = 1, is_resent: bool = False) -> int:
        """NOTE_*; the id is (origin node, boot, worker, sequence)."""
    def lack_key(self, key: bytes, id: _Id, stamp: int, klass: int = ...) -> None:
        """A write of it was skipped that may never have been applied."""
    def seen_id(self, id: _Id, is_resent: bool = False, stamp: int = ...) -> int:
        """NOTE_APPLY: not before; NOTE_DUPLICATE; NOTE_SKIP_AND_COPY: nobody knows. Marks it as seen."""
    def entry(
        self, key: bytes, most: int = 64, since: int = 0, others_most: int = 256
    ) -> tuple[int, int, int, list[_Id], int, int, list[_Id], list[int], int, list[int]] | None:
        """(stamp, origin node, flags + family * 256, recent ids not older than a stamp nor than the last overwrite,
        stamp and origin of that overwrite, other ids, stamps of the recent ones, horizon: up to this stamp there may
        have been more, stamps of the others)."""
    def sums(self, key: bytes, bounds: Sequence[int]) -> tuple[Any, ...] | None:
        """The same without ids, and behind it for each two neighbours of the ascending bounds, 16 at most, a sum of the
        ids of the writes with stamps above the first and not above the second: equal where these writes are."""
    def put(
        self,
        key: bytes,
        stamp: int,
        origin: int,
        flags: int,
        ids: Sequence[_Id],
        over_stamp: int,
        over_origin: int,
        others: Sequence[_Id] = (),
        stamps: Sequence[int] = (),
        horizon: int = 0,
        other_stamps: Sequence[int] = (),
    ) -> None:
        """The key has been copied: what entry() said of it where it came from."""
    def settle_until(self, now_ns: int, oldest_ns: int) -> None:
        """The datastore has answered all that went to it before `oldest_ns`."""
    def raise_floor(self, stamp: int) -> None:
        """Everything up to the stamp may have been forgotten."""
    def take_over(self, contained: int, until: int) -> None:
        """The datastore has the content of another one: all writes up to `contained`, none that is newer than `until`,
        and of those between nobody knows."""

def memory_bytes(recents: int = ...) -> int: ...
