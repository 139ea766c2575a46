"""The I/O interfaces of the replication log. The io worker implements them, and so does the simulator."""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, Protocol

from dynomite_mp.datastore.client_commands import Commands
from dynomite_mp.datastore.interface import Datastore, Exchange
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.log.slices import Strings
from dynomite_mp.replication.log.shards import Shard


class Limits(NamedTuple):
    silence_ms: int = 500
    """A node that has sent nothing for this long is unreachable."""
    timeout_ms: int = 5000
    """A request waits this long for its reply."""
    skew_ms: int = 1000
    """A clock that differs by more from most others is wrong."""
    log_bytes: int = 4 << 30
    """The most that a shard keeps for replicas that lag."""
    recent_bytes: int = 16 << 20
    """The least that it keeps, for retried requests."""
    history_bytes: int = 32 << 20
    """A leader keeps so much of the writes for merges between datacenters in memory."""
    part_bytes: int = 64 << 10
    """A larger message travels in parts."""
    is_cache: bool = False
    """Its datastores are meant to start empty, so lost writes need no operator's attention."""
    reads_remote: bool = False
    """Another datacenter answers the reads of a shard that has no leader."""
    homes: Sequence[tuple[str, str]] = ()
    """Each rule, such as "database 1", with its first home datacenter."""
    preferred: Sequence[str] = ()
    """The nodes in the order in which fan-out chose the primary. The first with keys wins a shard's first election,
    because clients have seen its values."""
    has_prior_keys: bool = False
    """This node has switched from fan-out, so its keys are merged even if it misses the first election."""
    machine_boot: int = 0
    """Identifies the monotonic clock, which starts anew when the machine boots."""
    current_keys: Container[bytes] = ()
    """This node has their last writes from before the log. If the first leader is missing one, it was deleted."""


class Records(Protocol):
    """A numbered sequence of byte strings that outlives the process. Any method may raise OSError."""

    before_read: Callable[[int], None]
    """Gets the size in bytes of each read, which blocks the process."""

    @property
    def first(self) -> int: ...
    @property
    def last(self) -> int:
        """`first` - 1 when it is empty."""

    @property
    def was_damaged(self) -> bool:
        """Return whether the file was torn or damaged when it was opened."""

    def append(self, records: Sequence[bytes]) -> None:
        """Append records. Without any, only make sure that the disk has room for the next ones."""

    def read(self, number: int, size_bytes: int) -> list[bytes]:
        """Read records from the given one on: about that many bytes, and at least one record. If that one is damaged,
        there are none, and `first` moves behind it."""

    def peek(self, number: int, size_bytes: int) -> list[bytes]:
        """The same, but `first` stays."""

    def truncate(self, last: int) -> None: ...

    def reset(self, last: int) -> None:
        """Remove all records; the next one has the number `last` + 1."""

    def trim(self, keep_from: int, least_bytes: int, most_bytes: int) -> None:
        """Remove old records that are not wanted beyond `least_bytes`, and any beyond `most_bytes`."""

    def first_within(self, most_bytes: int) -> int:
        """Return what `first` would be if all beyond `most_bytes` were removed."""


class Change(NamedTuple):
    """The last write of a key."""

    seq: int
    timestamp: int
    marks: bytes = b""
    """With several datacenters; see replication.datacenters.marks."""
    blind_origin: int = 0
    """Its origin if it is a blind overwrite, whose timestamp is only an upper bound."""
    earlier_us: int = 0
    """For a blind overwrite: `exact_us` of the write before it."""
    replaced_seq: int = 0
    replaced_us: int = 0
    """The entry and the timestamp of the last write that has replaced the value."""
    quorum_seq: int = 0
    """The last entry with a write that is acknowledged only when it is committed."""
    source: int = 0
    other_seq: int = 0
    """If the last write is from a hand-over: its source, and the last entry with a write from anywhere else."""
    is_value: int = 0
    """1: the last replacement is the result of other writes, and no client's SET or DEL."""
    changed_seq: int = 0
    """The last entry that may have changed more than the key's deadline."""
    deadline_ms: int = 0
    """The last deadline that the entries show, or 0. A key that was emptied since has lost it."""

    def replaced_after(self, seq: int) -> int:
        """Return `replaced_us` if that write is behind the entry, and otherwise 0."""
        return self.replaced_us if self.replaced_seq > seq else 0

    @property
    def exact_us(self) -> int:
        """The timestamp of the key's last write that was not blind."""
        return self.earlier_us if self.blind_origin else self.timestamp


class Changes(Protocol):
    """The table of changed keys. It becomes empty if it is found damaged. Any method may raise OSError."""

    @property
    def span(self) -> tuple[int, int]:
        """Return the range of entries whose keys the table has: after the first number, up to the second."""

    @property
    def size_bytes(self) -> int: ...

    def add(self, through: int, rows: Mapping[bytes, Change]) -> None: ...

    def reset(self, seq: int) -> None:
        """Remove all keys. The span then begins and ends at `seq`."""

    def get(self, keys: Iterable[bytes]) -> dict[bytes, Change]: ...

    def page(self, start: bytes, count: int) -> dict[bytes, Change]:
        """Return the first keys from `start` on, in order."""


class NoteKind(IntEnum):
    WRITE = 0
    OVERWRITE = 1  # it replaces the key's earlier writes and overwrites, unless their clocks are later
    TAKEN_VALUE = 2  # this and the next kinds replace the key's earlier note of the same kind
    SENT_VALUE = 3
    VALUE_REQUEST = 4


Note = tuple[bytes, NoteKind, int, int, int, bytes]
"""Key, kind, the entry's sequence number, clock, origin (0 unless `last_write` must find it), and content."""


class Scratch(Protocol):
    """Notes on disk, by key, that need not outlive the process. Any method may raise OSError."""

    def add(self, notes: Sequence[Note]) -> None: ...

    def get(self, key: bytes, since: int, most_bytes: int) -> tuple[list[bytes], tuple[int, int] | None]:
        """Return the key's notes behind that entry, in order. Of the kind WRITE, only the last `most_bytes` count.
        If there are more, also return the sequence number and the clock of the last one that is left out."""

    def last_write(self, key: bytes, origin: int, since: int, until: int) -> bytes | None:
        """Return that origin's last note of the kind WRITE in the entries behind `since` and up to `until`."""

    def page(self, key: bytes, after: int, count: int) -> list[tuple[int, bytes]]:
        """Return the key's first notes of the kind WRITE behind that number, with their numbers. Those begin at 0."""


class Disk(Protocol):
    """The files of one shard."""

    @property
    def is_copy(self) -> bool:
        """Return whether the files were copied or restored since `claim`, and so may be stale."""

    def claim(self) -> None:
        """Mark the files as this replica's own."""

    @property
    def noted_clock_ms(self) -> int:
        """Return the last argument of `note_clock`, also from an earlier process, or 0 if there is none."""

    def note_clock(self, reading_ms: int) -> None:
        """Store this number without using any space, so that it works on a full disk."""

    def records(self, name: str) -> Records: ...
    def changes(self) -> Changes: ...
    def scratch(self) -> Scratch: ...
    def load(self, name: str) -> bytes | None: ...

    def save(self, name: str, content: bytes, *, sync: bool) -> None:
        """Replace the file atomically. With `sync` it survives a power failure."""


class Host(Protocol):
    @property
    def commands(self) -> Commands: ...
    def monotonic_us(self) -> int: ...
    def wall_us(self) -> int: ...

    def nonce(self) -> int:
        """Return a random number from 2**40 to 2**62."""

    def disk(self, shard: Shard) -> Disk: ...
    def datastore(self, shard: Shard) -> Datastore: ...

    def keys_in(self, shard: Shard) -> Callable[[bytes], bool]:
        """Return a function that tests whether a key belongs to the shard, in any datacenter."""

    def exchange(self, shard: Shard, exchange: Exchange) -> None:
        """Send requests on the shard's datastore connection. Replica.on_replies gets the replies."""

    def send(self, member: str, frame: bytes) -> None:
        """Send a frame to a node, with no guarantee of delivery."""

    def send_now(self, member: str, frame: bytes) -> None:
        """Send a frame without waiting for the end of the turn."""

    def reconnect(self, member: str) -> None:
        """Reconnect to a node that is known to run, without waiting for the backoff."""

    def reply(self, asker: Any, reply: bytes) -> None: ...

    def reply_all(self, askers: list[Any], replies: Strings) -> None: ...

    def allow_reads(self, shard: Shard, members: Sequence[str]) -> None:
        """Allow direct reads from these replicas, which have every write that was acknowledged to this node."""

    def serve_reads(self, shard: Shard, is_readable: bool) -> None:
        """Set whether this node's datastore may answer such reads."""

    @property
    def on_written(self) -> Callable[[Sequence[bytes]], None]:
        """Hears which keys this node's datastore has written."""

    def publish(self, messages: Sequence[Sequence[bytes]]) -> None: ...

    def set_aside(self, writes: Sequence[Write], are_conflicts: bool = False) -> None:
        """Keep acknowledged overwrites for an operator's decision. It may raise OSError.

        `are_conflicts`: their keys are known to have other writes."""

    def save_lost_writes(self, name: str, writes: Sequence[Write], *, is_first: bool) -> None:
        """Append to a file for the operator, or start it anew. After an OSError, nothing has been appended."""

    def has_begun_lost_writes(self, name: str) -> bool:
        """Whether the unfinished file exists. An operator may have deleted it to free space."""

    def finish_lost_writes(self, name: str) -> None:
        """Give the file its final name, durably. It may raise OSError."""

    def on_strays(self, keys: Sequence[bytes]) -> None:
        """Handle keys of other shards that a script has written to this node's datastore."""

    @property
    def note_conflict(self) -> Callable[[bytes, str, str], None]:
        """Hears the key, kind and outcome of each merged write that was concurrent with another."""

    def count(self, name: str, amount: int = 1) -> None: ...
