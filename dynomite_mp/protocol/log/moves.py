"""The messages with which nodes agree on the cluster map and move keys. docs/internals/moves.md has the protocol.

A frame is a msgpack array of an Envelope, the index of one message in MESSAGES, and that message. The protocol
tolerates loss, duplication and reordering. A later release may append fields with defaults, and append messages.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from dynomite_mp.protocol.log.entries import SEQ, Operation, Position, Write, unpack
from dynomite_mp.protocol.log.messages import known
from dynomite_mp.protocol.log.packing import pack

Epoch = tuple[int, str]
"""Of a proposal: a number, and the node that has made it."""

OMITS_DATACENTER: Final = "`dyn_seeds` lacks the datacenter"
SET_ASIDE_OUTSIDE: Final = "writes are set aside outside the cluster"
"""These two begin alerts that `health` shows as warnings."""


class Envelope(NamedTuple):
    cluster: int
    version: int
    """Of the sender's map."""
    sender: str
    address: str
    """The sender's, as it knows it."""
    target: str
    """The id of the node that the sender's map has at the receiver's address; empty: none."""


class Holding(IntEnum):
    """How a shard's keys relate to those of the last switch, if there are several datacenters."""

    OTHER_KEYS = 0  # it has started empty, or from keys without a position
    SYNCED = 1  # it has got them by a full sync from another datacenter
    ORIGINAL = 2


class Report(NamedTuple):
    """What a node has done about its version of the map."""

    wants_answer: bool = False
    was_removed: bool = False
    """Since it has started."""
    is_serving: bool = False
    """All its replicas are in sync."""
    is_cleaning: bool = False
    waits_for: str = ""
    """Why it is not ready for a pause."""
    copied_keys: int = 0
    copied_bytes: int = 0
    is_drained: bool = False
    positions: Sequence[tuple[str, Position]] | None = None
    """In a pause, when all nodes are drained: those of its replicas and of its copies, by shard."""
    homes: dict[int, int] = {}
    """The latest move of each rule's home that its replicas have."""
    is_prepared: bool = False
    """It has frozen its replicas at `positions`, and can start the logs of the next generation."""
    prepared_homes: dict[int, int] = {}
    has_failed: bool = False
    """It cannot become prepared in this pause."""
    rings: dict[str, int] = {}
    """Of a node without a map: see replication.moves.pinning."""
    is_pinned: bool = False
    incomplete: Sequence[str] = ()
    """The shards whose replica at this node has lost writes, or is being filled by another datacenter. During a change:
    the shards whose successors must report a loss."""
    has_last_copies: bool = False
    """It keeps moved keys, because their new shard is lost or incomplete."""
    returns_keys: bool = False
    """No replica is known to have some of the keys that it has given away. It sends them when their shard runs."""
    switched: dict[str, Sequence[tuple[int, int]]] = {}
    """For each of its replicas that does not have all keys of the switch: the tokens of those that it has."""
    led: dict[str, int] = {}
    """The Holding of each shard that it leads and serves."""
    clock_us: int = 0
    """With `positions`: the highest clock of its replicas' entries."""
    flushes: dict[int, int] = {}
    """With `positions`: the id of the last delayed flush of each of its replicas, by slot."""
    histories: dict[str, tuple[int, Sequence[tuple[int, int]], int]] = {}
    """For each shard that it leads: the id of its log, its last terms with their first entries, and its first entry."""
    has_set_aside: bool = False
    """Of a node that is no member: it has a file with writes that are set aside."""
    pinned_us: int = 0
    """See Stored."""


class Decided(NamedTuple):
    map: Sequence[Any]


class Prepare(NamedTuple):
    epoch: Epoch


class Promise(NamedTuple):
    """The answer to Prepare and to Accept: the acceptor's state."""

    promised: Epoch
    accepted: Epoch
    map: Sequence[Any] | None


class Abstention(NamedTuple):
    """A Promise that counts in no majority, because its sender is joining, or has got the map on a new disk."""

    promised: Epoch
    accepted: Epoch
    map: Sequence[Any] | None


class Accept(NamedTuple):
    epoch: Epoch
    map: Sequence[Any]


class Pull(NamedTuple):
    """A future owner asks a replica for the entries behind `position`, and for values."""

    number: int
    shard: str
    position: Position | None
    """Term and sequence number; None: the copy begins at the end of the log."""
    ranges: Sequence[tuple[int, int]]
    keys: Sequence[bytes]
    cursor: int | None
    page_keys: int
    is_portable: bool
    scan: int = 0
    """A random number for each copy. 0: the sender is of release 0.3.0, and takes an answer only as one frame."""
    skip: Sequence[bytes] = ()
    """Large keys that the sender already has."""
    is_remote: bool = False
    """The sender is in another datacenter."""


class Pulled(NamedTuple):
    number: int
    position: Position | None
    """Of the last entry. None: the replica's log does not continue at the position that was asked for."""
    connection: int = 0
    """A cursor holds only while this stays the same."""
    entries: Sequence[bytes] = ()
    writes: Sequence[Write] | None = None
    """The values as they were just after the last entry. None: the log has more entries."""
    cursor: int | None = None
    part: int = 0
    """A large answer is several messages, which count from 0. The last one has the entries."""
    has_more: bool = False
    clock_ms: int = 0
    """The replica's clock, by which its datastore has expired keys."""
    is_void: bool = False
    """The scan cannot go on. There is no position then."""
    log_id: int = 0
    """A shard that has lost all its disks begins another log, which uses the same positions again."""
    commit: Position | None = None
    """The last committed entry up to `position`."""

    @property
    def seq(self) -> int:
        return self.position[SEQ] if self.position else 0


class Declined(NamedTuple):
    """The answer to a Pull that the replica cannot serve now."""

    number: int
    reason: str


class PulledPart(NamedTuple):
    """A messages.Part of a Pulled that is too large to send at once."""

    shard: str
    part: Sequence[Any]


class PartReceipt(NamedTuple):
    shard: str
    receipt: Sequence[Any]


UnmergedEntry = tuple[int, int, Sequence[Operation], dict[bytes, int], Mapping[bytes, Sequence[int]]]
"""Origin, number, operations, Entry.present, and the keys' lifetimes; see renewals.py."""


class Unmerged(NamedTuple):
    """Writes that a shard's log is missing, for its leader to merge."""

    number: int
    shard: str
    source: int
    """Writes with the same source are not concurrent."""
    entries: Sequence[UnmergedEntry]
    are_older: bool = False
    """They are whole values from before the shard started empty."""
    are_values: bool = False
    """They are whole values that may be missing writes from before the shard's log."""


class Merged(NamedTuple):
    number: int
    dropped: int
    """The keys whose writes could not be merged."""
    commit: tuple[int, int, int] = (0, 0, 0)
    """The id of the log, and the term and the sequence number of an entry behind the page."""
    keys: Sequence[bytes] = ()
    """Those that `dropped` counts."""


class Survey(NamedTuple):
    """Asks for Facts, from which a change is planned."""

    number: int


class Facts(NamedTuple):
    number: int
    dc: str
    rack: str
    is_member: bool
    places: int
    """A checksum of the racks and tokens that it routes by."""
    settings: dict[str, str]
    """Those that must be equal at all nodes."""
    objection: str
    """Why it cannot take part in a change."""
    keys: int
    size_bytes: int
    has_leftovers: bool
    waiting: Sequence[str]
    """The addresses of the nodes that have asked it to be added."""
    used_bytes: int = 0
    max_bytes: int = 0
    """The memory limit of its datastore; 0: none."""
    evicts: bool = False
    datastore_ids: Sequence[str] = ()
    """Equal at two nodes only if they use one server. Empty: unknown."""
    last_database: int = 0
    """The last one with keys."""
    missing_database: int = 0
    """The first one that the node serves and its datastore is missing; 0: none."""
    databases: Sequence[tuple[int, int]] = ()
    """The token and the number of keys of each database from 1 up."""
    only_copies: Sequence[str] = ()
    """The addresses of the former owners that may have the only copies of moved keys."""
    has_started_empty: bool = False
    """One of its shards has lost the moved keys. A former owner that is down may still have them."""
    has_part_of_keys: bool = False
    """The full sync of one of its shards from another datacenter is unfinished."""
    kept_percent: int = 0
    """If its datastore evicts only keys with deadlines: the share of the other keys."""
    has_evicted: bool = False
    """One of its replicas may have evicted keys, and has not reloaded them."""

    @property
    def may_miss_keys(self) -> bool:
        return self.has_evicted or (self.evicts and self.max_bytes > 0)


MESSAGES: Final[tuple[Any, ...]] = (
    Report, Decided, Prepare, Promise, Accept, Pull, Pulled, Survey, Facts, Abstention, Declined, PulledPart,
    PartReceipt, Unmerged, Merged,
)  # fmt: skip
INDEX: Final = {kind: index for index, kind in enumerate(MESSAGES)}


def frame_of(envelope: Envelope, message: Any) -> bytes:
    return pack((envelope, INDEX[type(message)], message))


def opened(frame: bytes) -> tuple[Envelope, Any]:
    """Decode a frame into its envelope and message. The message is None if it is of a later release."""
    envelope, index, fields, *_ = unpack(frame)
    return known(Envelope, envelope), known(MESSAGES[index], fields) if index < len(MESSAGES) else None
