"""What a replica stores beside its log: the Record in its datastore, and the Ballot in a file."""

import logging
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from dynomite_mp.datastore.interface import ALL_KEYS, DatastoreTrouble
from dynomite_mp.protocol.log.entries import EPOCH, RESERVED, START, Position
from dynomite_mp.protocol.log.messages import Contents, Decision, Remains, is_later_epoch
from dynomite_mp.protocol.log.packing import with_checksum
from dynomite_mp.replication.log.checked_records import CHECKSUM_BYTES
from dynomite_mp.replication.log.checkpointed_overwrites import Overwritten
from dynomite_mp.replication.log.checksums import checksum_of, is_intact, sealed, unsealed

if TYPE_CHECKING:
    from dynomite_mp.replication.log.entry_log import EntryLog
    from dynomite_mp.replication.log.ports import Disk

log = logging.getLogger("dynomite_mp.io")

FORMAT: Final = 2
ORIGINS: Final = RESERVED + b"origins"
"""Among dirty keys: `origins` may name requests that the log does not have."""
UNLISTED: Final = RESERVED + b"unlisted"
"""In a journal: ALL_KEYS stands for keys that had no room, and not for a flush."""
T = TypeVar("T")


class Record(NamedTuple):
    """The stored position."""

    format: int
    log_id: int
    term: int
    seq: int
    previous: int
    """The sequence number before the transaction that wrote this record."""
    journal: Sequence[bytes]
    """The keys of that transaction. They are dirty if the log has not got its entries."""
    contents: int
    dirty: dict[bytes, int]
    origins: dict[int, int]
    remains: int = Remains.PART
    ahead: Position = START
    """A position that the keys have reached and the log may not show: that behind a transaction that the log is
    missing, or with an isolated leader's term, that before its entries. Of keys that have lost their position: the
    last one that they had, or START if that is unknown."""
    clock_ms: int = 0
    """The highest reading of the machine's clock since it was last set back."""
    expired_ms: int = 0
    """Keys with deadlines up to this time may have expired early; 0: none."""
    base: int | None = None
    """That of the ballot, or -1 with prior keys. A merge changes keys without entries, so no replay repeats it."""
    may_have_evicted: bool = False
    """As in the ballot, for the same reason."""
    jump_ms: int = 0
    """The ballot's `clock_ms` when this record was written. If that is another one now, the record predates a jump."""
    previous_term: int | None = None
    """That of `previous`. A snapshot of another history may have the same sequence number."""
    cluster: bytes | None = None
    """The `cluster_name` of the node that wrote it, which may be empty. None: unknown."""
    missing: dict[bytes, tuple[int, int]] | None = None
    """See datacenters/missing_values.py."""
    overwrites: Sequence[Overwritten] = ()
    """Those of that transaction and of the dirty keys; see checkpointed_overwrites.py."""
    link: bytes = b""
    """To the record that this one replaces. datastore/position_chain.py expects it just before the checksum."""
    checksum: bytes = b""
    """Of the bytes before it. A datastore's files may have none, and a wrong position would outrank the right ones."""

    def stored(self) -> bytes:
        return with_checksum(self[:-1])

    @property
    def has_flush(self) -> bool:
        """For a cache: whether its transaction flushes."""
        return ALL_KEYS in self.journal and UNLISTED not in self.journal


def lowest_first(dirty: dict[bytes, int]) -> dict[bytes, int]:
    return {key: dirty[key] for key in sorted(dirty, key=dirty.__getitem__)}


def without_keys(stored: bytes) -> bytes:
    """Shorten a record for which a cache has no room. A crash in its transaction then costs a full sync."""
    record = record_in(stored)
    assert record is not None
    journal = [ALL_KEYS] if record.has_flush else [ALL_KEYS, UNLISTED] if record.journal else []
    dirty = {ALL_KEYS: min(record.dirty.values())} if record.dirty else {}
    return record._replace(journal=journal, dirty=dirty, overwrites=()).stored()


@dataclass(frozen=True, slots=True)
class Ballot:
    log_id: int = 0
    """Tells this log from one that was started elsewhere. 0 until an entry is known to be committed."""
    epoch: int = 0
    voted_for: str = ""
    is_member: bool = False
    """False on a new disk, until the replica knows the highest epoch that it can have voted in."""
    remembers: bool = False
    """It knows what it has acknowledged. False while its files may be incomplete, until it has caught up."""
    floor: Position = START
    """It has acknowledged entries up to here, whatever it holds now."""
    has_prior_keys: bool = False
    """It voted when no replica had a position, so its keys belong to this cluster and are still to be merged."""
    unmerged_from: int = 0
    """The first entry whose replies did not wait for a majority; 0: none."""
    unmerged_origin: int = 0
    """The origin under which those entries are handed to a leader; 0: the next hand-over chooses one."""
    base: int = 0
    """Names the keys that no entry has; 0: none. It changes when a replica is elected with unmerged prior keys."""
    decision: Decision = Decision()  # noqa: RUF009  # it is immutable
    has_lost_writes: bool = False
    """It or its leader was elected without writes that were known to be committed, and no operator has taken note."""
    clock_ms: int = 0
    """At least the highest reading around any jump of the machine's clock. It rises with every jump."""
    is_partly_synced: bool = False
    """As in the Record, which the datastore can lose while it keeps the keys."""
    may_have_evicted: bool = False
    """Its datastore has had a policy that evicts, and it has not reloaded its keys since."""
    empty_at: int = 0
    """It or its leader was elected when all replicas had lost the keys of a topology change, and the log began empty
    behind this entry; 0: never."""
    has_other_datastore: bool = False
    """`servers` has changed, and the new datastore has not yet had all that the replica has acknowledged."""
    empty_epoch: int = 0
    """Its datastore was empty, and it voted for a candidate without a position in this epoch. 0: never."""
    copied: Position = START
    """The log's last entry when its files were found to be copies. The original may have handed over all up to it."""
    misses_functions: bool = False
    """Its datastore has refused the function libraries of a sync. A dirty key would keep the replica from serving."""
    merged_through: int = 0
    """Its leader had its prior keys from this entry on."""
    handed_over: tuple[int, int] = (0, 0)
    """The origin of its last hand-over, and the last entry that a leader may have under that origin."""
    had_lost_writes: bool = False
    """The log of its keys before a topology change had lost writes, and no operator has taken note."""
    may_be_outdated: bool = False
    """The datastore may be older than the shard, and so have keys of other shards. A new record hides that."""
    in_fill_at: Position = START
    """Where its last sync began, if the shard then had only a part of another datacenter's keys. Entries say that too,
    but a sync empties the log."""

    @property
    def reports_loss(self) -> bool:
        return self.has_lost_writes or self.had_lost_writes

    def after_cut(self, term: int, last: int) -> "Ballot":
        """Return the ballot for a log that may have lost its end. Its next entries reuse the lost numbers, and a leader
        would skip those that it has merged. So they need a new origin, as in a copy of the files."""
        ballot, (origin, through) = replace(self, unmerged_from=min(self.unmerged_from, last + 1)), self.handed_over
        is_reused = origin == self.unmerged_origin and through > last
        return replace(ballot, unmerged_origin=0, copied=(term, last)) if is_reused else ballot

    def has_lost(self, record: Record, terms: Sequence[tuple[int, int]]) -> bool:
        """Return whether the log has begun anew without the keys of this record, so that a sync would delete the last
        copy."""
        was_elected = any(term == self.empty_epoch for term, _ in terms)
        return was_elected and is_later_epoch(self.empty_epoch, record.term) and record.contents < Contents.LOST

    def stored(self) -> bytes:
        return sealed((FORMAT, *astuple(self)))


def record_in(stored: bytes | None) -> Record | None:
    """Return None if it is missing or damaged. Format 1 has no checksum."""
    fields = unsealed(stored)
    if stored and fields and len(fields) == len(Record._fields):
        content, checksum = stored[:-CHECKSUM_BYTES], int.from_bytes(stored[-CHECKSUM_BYTES:], "little")
        fields = fields if is_intact(content, checksum) else None
    return _made(Record, fields, "the stored position")


def ballot_in(stored: bytes | None) -> Ballot | None:
    """Return None if it is missing or damaged."""
    ballot = _made(Ballot, unsealed(stored), "the ballot file")
    return ballot and replace(ballot, decision=Decision(*ballot.decision))


def load_ballot(shard: str, disk: "Disk", entries: "EntryLog", commit: int) -> Ballot:
    """Return the stored ballot, or one that is safe in place of a lost one."""
    stored = disk.load("ballot")
    if ballot := ballot_in(stored):
        return ballot
    if not (stored or entries.last):
        return Ballot()
    log.error("shard %s: the ballot file is damaged or missing; the other replicas replace it", shard)
    ballot = Ballot(epoch=entries.position_at(entries.last)[EPOCH], voted_for="?")
    if commit < entries.last and (newest := entries.read(entries.last, 0)):  # it may have answered those alone
        origin = (1 << 40) + checksum_of(newest[0])
        return replace(ballot, unmerged_from=commit + 1, unmerged_origin=origin)
    return ballot


def _made(kind: Callable[..., T], fields: tuple[Any, ...] | None, what: str) -> T | None:
    """Build a Ballot or a Record from its stored fields. Return None if those are missing or damaged."""
    if not fields or not isinstance(version := fields[0], int):
        return None
    if version > FORMAT:
        raise DatastoreTrouble(f"{what} is of a later release", "run the release that wrote it")
    try:
        return kind(*fields[kind is Ballot :])
    except TypeError:
        return None
