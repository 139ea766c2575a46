from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, final

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.datacenters.lifetime import Lifetime, Lifetimes
from dynomite_mp.replication.datacenters.marks import Marks, Seen
from dynomite_mp.replication.datacenters.missing_values import MissingValues
from dynomite_mp.replication.datacenters.window import Window

OFFER: Final[int]
WHOLE: Final[int]
PORTABLE: Final[int]

@final
class Arrived:
    time: int
    def __init__(
        self,
        origin: int,
        number: int,
        clock: int,
        seen: Seen,
        present: dict[bytes, int],
        absent: Iterable[bytes],
        is_early: bool,
    ) -> None: ...
    @property
    def origin(self) -> int: ...
    @property
    def number(self) -> int: ...
    @property
    def clock(self) -> int: ...
    @property
    def place(self) -> int: ...
    @property
    def seen(self) -> Seen: ...
    @property
    def absent(self) -> set[bytes]: ...
    def without_keys(self) -> Arrived:
        """Return the entry without what it says about the existence and the deadlines of its sender's keys."""

@final
class Merger:
    now_ms: int
    def __init__(
        self,
        window: Window,
        lifetime_of: Callable[[bytes], Lifetime | None],
        datastore: Datastore,
        missing: MissingValues,
        own: int,
        now_ms: int,
        note_conflict: Callable[[bytes, str, str], None],
    ) -> None: ...
    @property
    def to_want(self) -> dict[bytes, tuple[int, bool, int]]: ...
    @property
    def to_offer(self) -> set[bytes]: ...
    @property
    def to_reload(self) -> set[bytes]: ...
    @property
    def evicted(self) -> set[bytes]: ...
    @property
    def expected(self) -> dict[bytes, bool | None]: ...
    @property
    def lifetimes(self) -> Lifetimes: ...
    def read_ahead(self, entry: Arrived, writes: Sequence[Write], per_pause: int) -> Job[None]:
        """Read concurrent writes in steps, before `merge`. After a long partition, reading a key's concurrent writes
        can take seconds. Without pauses the supervisor would restart the io worker, and the next one would begin
        again."""
    def merge_parts(self, entry: Arrived, whole: Write, parts: list[Write]) -> list[Write]:
        """Merge a write with several keys, like `merge`. `parts` are those of Datastore.by_key."""
    def merge(self, entry: Arrived, write: Write) -> list[Write]:
        """Return the writes for this shard's log; none if a third datacenter's value had it already."""
    def want(
        self, entry: Arrived, key: bytes, place: int, is_needed: bool, form: int = ..., has_expired: bool = ...
    ) -> int:
        """Ask that place for the whole value. `has_expired`: it is needed only because the key may have expired."""
    def reload(self, entry: Arrived, key: bytes, place: int, form: int) -> None:
        """Ask that place for a key that the shard has lost. A key that is missing a skipped write keeps its supplier,
        because only that one is known to have the write."""
    def has_renewed(self, key: bytes) -> bool: ...
    def may_precede_creation(self, key: bytes) -> bool:
        """Return whether the key may have been missing only because a third datacenter's entry has not arrived. Its
        value then has all writes that the shard's positions claim."""
    def awaits_value(self, entry: Arrived, key: bytes) -> bool:
        """Return whether this shard has asked for the whole value, and the entry has not seen that request."""
    def is_exact(self, key: bytes, marks: Mapping[bytes, Marks]) -> bool:
        """Return whether this shard's value can have lost nothing to a late merge; see lifetime.pyx."""
    def has_no_deadline(self, key: bytes, was_absent: bool) -> bool:
        """Return whether a key that the transaction has created should have expired."""
