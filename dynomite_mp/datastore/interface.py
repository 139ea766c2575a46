"""What the replication log asks of a datastore, in no store's words.

Each replica has one connection to its datastore, with one exchange in flight at a time. A Job is a generator that
yields exchanges and is sent their replies, so neither the log nor a store's module touches a socket.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from dynomite_mp.datastore.work import Applied, Executed, Work
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.log.entries import KEYS, RESERVED, Entry, Operation, Write
from dynomite_mp.protocol.log.records import compile_constructors

T = TypeVar("T")
Ranges = tuple[tuple[int, int], ...]
Attempts = Sequence[tuple[int, bytes]]
"""A request's changes of a deadline that left no write, in order. Each has the number of writes before it."""
FUNCTIONS: Final = RESERVED + b"functions"
"""Stands for the function libraries, among dirty keys and in the writes that copy them."""
ALL_KEYS: Final = RESERVED + b"*"
"""Among dirty or changed keys: there are more, and only a full sync finds them."""
WRONG_CLOCK_MS, UNREAD_CLOCK_MS = 1 << 62, 1 << 61
"""Times beyond every deadline: the datastore's clock was wrong, or it has expired keys while no node read its clock."""
TimedWrite = tuple[Any, ...]
"""A timestamp, a write, and any fields of the caller."""
WHEN: Final = 0
WRITE: Final = 1
UNFOLDED_MOST: Final = 32
POPPED: Final = "pop"  # see Conflicts.kind
EXPIRY: Final = "expiry"  # see Conflicts.kind
REPEATED_MOST: Final = 100_000
"""Writes that are repeated on top of a late overwrite. They run in one transaction, for which all clients wait."""
MANY_COMMANDS: Final = 16_384
"""A process needs about one heartbeat interval for so many commands."""


class Exchange(NamedTuple):
    payload: bytes
    replies: int


compile_constructors(Exchange)


class BeforeMany(Exchange):
    """An exchange without effect. Each later step of its job may handle `commands` commands without a heartbeat."""

    commands = 0


Job = Generator[Exchange, list[bytes], T]


class StoreOptions(NamedTuple):
    databases: int = 16
    keeps_strays: Callable[[], bool] = bool
    """Scripts may write keys of other shards."""
    user: str | None = None
    password: str | None = None
    secret: bytes = b""
    """The password of the temporary user that runs a script with its client's rights."""
    is_only_shard: bool = False
    """The datastore holds no other shard, so it can be flushed as a whole."""
    clock_ms: Callable[[], int] = int
    """The node's wall clock, for a datastore whose own clock may differ from it."""
    clock_error_ms: Callable[[], int] = int
    """By how much that clock is ahead of the one that sets the deadlines in the log, or 0 if they agree."""
    clock_offset_ms: Callable[[], int] = int
    """The node's wall clock minus its monotonic clock."""
    own_flushes: Callable[[], int] | None = None
    """How many flushes the node has sent to the datastore outside the log; None: unknown."""
    is_external: bool = False
    """The node has not started the datastore, which may be on another machine."""
    has_run_alone: bool = False
    """The datastore may have been running before the node started."""
    address: str = ""
    """Where the configuration says that the datastore is; empty: unknown."""
    keys_in: Callable[[Ranges], Callable[[bytes], bool]] | None = None
    """Returns the test for the keys of some token ranges."""
    writers: dict[object, bool] | None = None
    """Shared by the node's replicas: the queue of a lock on the datastore, and whether each job must write alone."""


class InterruptedRecord(bytes):
    """A record whose writes may have been executed only in part, by a datastore without transactions."""


class JournalledRecord(bytes):
    """A record whose transaction has written no other keys than those that it lists, and `other_keys`."""

    other_keys: Sequence[bytes]
    strays: Sequence[bytes] = ()
    """The keys of other shards that it has written too."""

    def __new__(cls, record: bytes, other_keys: Sequence[bytes]) -> "JournalledRecord":
        made = super().__new__(cls, record)
        made.other_keys = other_keys
        return made


class DatastoreTrouble(StoreError):
    """The datastore refuses the log's writes, or the stored position is not what this replica wrote last."""


class Executor(Protocol):
    """Runs requests for one leader. What it remembers, such as watched keys, ends with that leader's term."""

    @property
    def attempts(self) -> Mapping[int, Attempts]:
        """Those of the last `run`, by the index of their work."""

    def prepare(self, command: bytes, protocol: int, now_ms: int) -> Work: ...

    def prepare_run(self, commands: Sequence[bytes], protocol: int, now_ms: int) -> Work:
        """Reads or writes that Commands.joining has accepted. Its reply is the packed list of theirs."""

    def accepts(self, values: Sequence[Write]) -> Job[bool]:
        """Whether the datastore can read these values of another one. It changes no key."""

    def prepare_writes(self, writes: Sequence[Write]) -> Work:
        """Work that was acknowledged elsewhere, so it is executed even if the datastore is full."""

    def run(self, works: Sequence[Work], record: bytes | None, clock_ms: Callable[[], int]) -> Job[Executed]:
        """Executes them and stores the record, as one transaction, and fills in their results."""

    def forget_old(self, now_ms: int) -> None: ...

    def take_unlogged_reads(self) -> list[bytes]:
        """Return the keys that requests have used without a write since the last call, if the datastore evicts.

        Plain reads are left out, because their coordinators report them.
        """


class Conflicts(Protocol):
    """What happened to one key on the leader's side while the other side wrote it too."""

    def deadline_checks(self, write: Write) -> list[Write]:
        """Return checks for behind a concurrent write whose key has a deadline at its sender. In this side's order, the
        key may have lost that deadline with its last element. The executor then reports the key as doubtful."""

    def clock_checks(self, write: Write, earlier: Write | None, ahead_ms: int, is_new: bool) -> list[Write]:
        """Return checks for in front of a write whose timestamp is so far ahead. `is_new`: its entry has found no key.
        `earlier` is the entry's previous write of that key.
        The executor reports the key as outdated if the write builds on something that has expired at the sender."""

    def note_emptied(self) -> None:
        """Says that the key has lost its deadline together with its last element."""

    def note_fork(self, is_shared: bool) -> None:
        """Says that `note` gets every write since two logs diverged, and whether both had the same value then."""

    def note(self, timestamp: int, write: Write, is_merged: bool) -> None:
        """Takes the key's next write in the leader's log. `is_merged`: it came from the other side."""

    def outdate(self, timestamp: int, write: Write) -> None:
        """Takes a write that the other side has seen, and forgets the concurrent writes that it has replaced.
        With FlushRules, that may be the last flush of either side, again and again."""

    def merge(self, timestamp: int, write: Write, deadline: int, now_ms: int) -> list[Write] | None:
        """The writes that merge one of the other side, where the key had `deadline`. None: no rule applies.

        With the timestamp 0, the write is repeated on top of a whole value that is missing it."""

    def label(self, write: Write) -> str:
        """Concurrent writes with the same label are merged to the same value in any order. Empty: with no other."""

    def kind(self, write: Write) -> str:
        """The name under which its conflicts are counted, such as its data type."""

    def is_removal(self, write: Write) -> bool:
        """Whether it deletes its key."""

    def is_trim(self, write: Write) -> bool:
        """Whether it removes a range. Repeated on another value, it can remove different elements."""

    def merge_value(self, timestamp: int) -> bool:
        """Whether the other side's whole value wins; the timestamp is that of its last write."""


class FlushRules(Protocol):
    """The rules of a cache, in which a miss is better than an outdated value.

    Its flush cannot travel as deletions, because other replicas have keys that it has evicted."""

    @property
    def record_bytes_most(self) -> int:
        """The size of the largest record that the cache can always store."""

    def is_whole(self, write: Write) -> bool:
        """Whether it replaces or deletes the value of its key."""

    def replaces(self, write: Write) -> bool:
        """Whether its client has replaced, deleted or invalidated the value, or has found none."""

    def is_increment(self, write: Write) -> bool:
        """Whether it is repeated on the other side's value, like an increment or an append."""

    def deletion(self, key: bytes) -> Write:
        """Return the overwrite for a key of which neither side has the right value."""

    def beside_unknown(self, merged: Sequence[Write], is_earlier: bool) -> list[Write]:
        """Adapt the result of Conflicts.merge to a concurrent write that the log no longer has.

        `is_earlier`: that write is a later change of the value or of its deadline."""

    def for_clock(self, write: Write, ahead_ms: int) -> Write:
        """Return the write that leaves its key the same time to live at a node whose clock is so far ahead."""

    def outlives_flush(self, key: bytes) -> bool:
        """Whether flushes leave that key and its writes alone."""

    def flush_except(self, kept: Collection[bytes], ranges: Ranges = ()) -> Write:
        """Return a flush that keeps those keys. With `ranges`, it keeps the keys of all other tokens too."""

    def miss(self, key: bytes) -> Write:
        """Return a deletion that loses to every concurrent write, as the key's earlier writes then do."""

    def delay_of(self, command: bytes) -> tuple[int, int]:
        """Return by how many microseconds a delayed flush is overdue, and its id. Both are 0 for any other flush."""

    def repeated_flush(self) -> Work:
        """Return the work that only answers a flush, because the log has it already."""

    def finish_flush(self) -> Job[None]:
        """Delete what an interrupted flush has left. The caller ends the transaction with `save`."""


class PartialValues(Protocol):
    """See replication.log.partial_reloads."""

    @property
    def keep_applying(self) -> Callable[[Iterable[bytes]], None]:
        """Makes the next `apply` run the writes of these keys, although they are dirty."""

    def read(self, fields: Mapping[bytes, Sequence[bytes]], now_ms: int) -> Job[list[Write]]:
        """Return the writes that set these fields and their keys' deadlines. A key without any needs a whole value.
        A key's last write sets its deadline."""

    def expiring(self, hashes: Sequence[bytes]) -> Job[list[Write]]:
        """Return a check for each hash that has fields with deadlines. Another datastore passes them to `missing`."""

    def expiring_within(self, hashes: Sequence[bytes], least_ms: int, most_ms: int) -> Job[list[bytes]]:
        """Return the hashes that have a field whose time to live is in that range."""

    def with_more_fields(self, values: Mapping[bytes, Sequence[Write]]) -> Job[list[bytes]]:
        """Return the hashes that have more fields here than in these whole values."""

    def missing_from(
        self, values: Mapping[bytes, Sequence[Write]], least_ms: int, most_ms: int
    ) -> Job[dict[bytes, list[bytes]]]:
        """Return the fields whose time to live here is in that range, and that these existing hashes do not have."""

    def missing(self, checks: Sequence[Write]) -> Job[list[bytes]]:
        """Return the keys of the checks for which a field is missing here."""

    def with_deadline(self, last: Write, deadline_ms: int) -> Write | None:
        """Replace the deadline in the last write of a whole value. Return None if it has none."""


class Datastore(Protocol):
    """One replica's connection. Every job may raise DatastoreTrouble."""

    address: str
    """As in StoreOptions."""

    @property
    def evicts(self) -> bool: ...
    @property
    def is_full(self) -> bool: ...

    @property
    def transaction_bytes(self) -> int:
        """The server closes the connection if a transaction is larger; 0: no limit is known."""

    @property
    def reading_bytes(self) -> int:
        """The size of the values that `page_values` is reading, if that can block the datastore for long."""

    def link(self) -> bytes:
        """Return what identifies the last stored record, for the next one to contain. Empty: nothing."""

    @property
    def has_room(self) -> bool:
        """Whether it is far enough from its memory limit to take over from a leader that has reached its own."""

    @property
    def merges_every_write(self) -> bool:
        """Whether Conflicts.merge has a rule for all writes, and never returns None."""

    @property
    def creates_only_if_absent(self) -> bool:
        """Whether the command of a CREATE leaves an existing key alone."""

    @property
    def counts_by_node_clock(self) -> bool:
        """Whether it is given deadlines as seconds from now. Those stay wrong after the node's clock is corrected."""

    @property
    def flush_rules(self) -> FlushRules | None:
        """None: a flush cannot be merged into another log."""

    @property
    def partial_values(self) -> PartialValues | None: ...

    @property
    def can_keep_all_keys(self) -> bool:
        """Whether a setting can turn its eviction off."""

    def yield_when_full(self, has_successor: bool) -> None:
        """With a successor, a leader's transaction that finds no memory raises DatastoreTrouble and has no effect."""

    def open(self) -> Job[bytes | None]:
        """The stored record. The next write fences off every earlier connection of this replica."""

    def take_strays(self) -> Sequence[bytes]:
        """Return the keys of other shards that `open` has found in a script's journal, each once."""

    def save(self, record: bytes, remove: Sequence[bytes] = ()) -> Job[None]:
        """Stores the record and deletes those keys, as one transaction."""

    def check(self) -> Job[None]:
        """Calls `verify`, and reads the datastore's memory limit again."""

    def verify(self) -> Job[None]:
        """Raises DatastoreTrouble if another client has removed the record. Keys that were read outside a transaction
        count only after this, because a flushed datastore answers that all of them are missing."""

    def may_expire_early(self, skew_ms: int) -> Job[int]:
        """Return WRONG_CLOCK_MS or UNREAD_CLOCK_MS if its own clock may have expired keys early, and otherwise 0."""

    def touch(self, keys: Iterable[bytes]) -> Job[None]:
        """Marks keys as recently used."""

    def pause(self) -> Job[None]:
        """Lets the event loop run, so that a long job does not delay heartbeats."""

    def apply(
        self, entries: Sequence[Entry], dirty: Collection[bytes], record: bytes, is_partial: bool
    ) -> Job[Applied]:
        """Applies entries and stores the record, as one transaction. Writes that build on dirty keys are left out.

        `is_partial`: a full sync is under way, so any key may be missing or stale.
        If the datastore refuses a write that names no key, such as a flush, ALL_KEYS is dirty.
        """

    def scan(self, cursor: int, count: int) -> Job[tuple[int, list[bytes]]]:
        """About `count` keys of this shard, from cursor 0 until the cursor is 0 again."""

    def positions(self) -> Job[dict[str, bytes]]:
        """The records in this datastore by shard, if it can return to an earlier state."""

    def fitting(self, keys: Sequence[bytes], size_bytes: int) -> Job[int]:
        """About how many of the first keys have values of that size together."""

    def missing(self, keys: Sequence[bytes]) -> Job[list[bytes]]:
        """Those of the keys that do not exist."""

    def expiring(self, keys: Sequence[bytes], until_ms: int, now_ms: int = 0) -> Job[list[bytes]]:
        """At least those of the keys that have a deadline up to that time, of their own or of a field.

        With -1, return those that may have lost fields by an expiry. Given the time `now_ms`, a datastore that is no
        cache returns exactly the keys with such a deadline of their own."""

    def functions(self) -> Job[list[Write]]:
        """Writes that load this datastore's function libraries."""

    def values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        """Writes after which another datastore holds exactly what this one holds for these keys."""

    def page_values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        """The same for a move, a sync or a reload, in the cheapest form. They are only applied, never merged. One
        write may have many keys, and a large value may be many writes."""

    def with_stored_deadlines(self, writes: Sequence[Write], now_ms: int) -> Job[list[Write]]:
        """The same applied writes, for a node whose clock shows `now_ms`. If the datastore `counts_by_node_clock`,
        each deadline is computed again from the time that its key has left."""

    def with_earlier_deadlines(self, writes: Sequence[Write], by_ms: int) -> list[Write]:
        """The same blind overwrites. If the datastore `counts_by_node_clock`, each command sets a deadline that is
        `by_ms` before the write's DEADLINE. That field stays, so a second call replaces the result of the first."""

    def if_absent(self, writes: Sequence[Write]) -> list[Write]:
        """The same values, as writes that leave existing keys alone."""

    def spoiled_keys(self, entries: Sequence[Entry], now_ms: int) -> Sequence[bytes]:
        """Return the keys that these entries would now compute from an expired key, and that should still exist."""

    def by_key(self, write: Write) -> list[Write]:
        """One write for each key that it writes, because the merge rules take one key at a time. If the command
        cannot be divided, such as RENAME or SUNIONSTORE, each is a RELOAD."""

    def shows_field_deadline(self, write: Write) -> bool:
        """Whether it is a check that has found a deadline of a part of its key, such as a hash field."""

    def accumulates(self, write: Write) -> str:
        """A name for the writes that only add to a key, such as increments, and otherwise "". Concurrent writes with
        the same name have no effect on Conflicts.merge."""

    def needs_history(self, write: Write, is_earlier: bool) -> bool:
        """Whether its merge depends on what the concurrent writes are, if none of them is a later overwrite.

        `is_earlier`: one of them is later."""

    def copies_key(self, write: Write) -> bool:
        """Whether it gives its second key the value of its first one, as RENAME and COPY do."""

    def changes_nothing(self, write: Write, deadline: int | None) -> bool:
        """Whether a MODIFY is known to have left its key as it was.

        `deadline` is the key's before the write: NEW_KEY if the key was missing, and None if that is not known.
        """

    def discards_value(self, write: Write, now_ms: int) -> bool:
        """Whether it deletes or replaces its key's value without being an OVERWRITE, as SET with KEEPTTL does."""

    def leaves_shard(self, write: Write) -> bool:
        """Whether it deletes a key whose value a MOVE has copied to another shard."""

    def updates_in_place(self, write: Write) -> bool:
        """Whether it combines its first key's string with its other keys, the operands, as PFMERGE does."""

    def linked_keys(self, write: Write, keys: Collection[bytes]) -> list[tuple[bytes, bytes]]:
        """Pair each of these keys with the key that gets its value from this write, or with each of its operands."""

    def for_key(self, write: Write, key: bytes) -> Write:
        """The same write of one key, for another key. Only a datastore that copies keys needs it."""

    def attempt_of(self, command: bytes, now_ms: int) -> Write | None:
        """Turn a client's command that changes a deadline into a write for `merge_late`, which checks its conditions
        again. Return None if the command is malformed or changes nothing."""

    def merge_late(self, history: Sequence[tuple[int, Write]], now_ms: int) -> list[Write]:
        """Take a late overwrite and the later writes of its key, with their times. Return the writes to execute."""

    def folded(self, run: list[TimedWrite]) -> list[TimedWrite]:
        """Return fewer writes that repeat these of one key. Each has the other fields of the first that it replaces."""

    def emptied_by(self, write: Write) -> Collection[int]:
        """The databases whose keys a write without keys deletes or moves."""

    def marked_for_merge(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Give each write of a handed-over entry what Conflicts.merge must know of the entry's later writes."""

    def with_field_deadlines(self, writes: Sequence[Write]) -> Sequence[Write]:
        """The same for the writes of another datacenter's entry. It marks only the increments of expiring fields."""

    def exceed(self, keys: Sequence[bytes], most_bytes: int) -> Job[bool]:
        """Whether their values together are known to be larger. It reads no value."""

    def for_any_version(self, write: Write) -> Write | None:
        """A value of one write, as one write that all versions of the datastore accept. None: it has no such form."""

    def is_dump(self, write: Write) -> bool:
        """Whether it is an overwrite that may stand for a change of the earlier value, whose effect was unknown."""

    def with_deadline(self, write: Write, deadline_ms: int) -> Write:
        """The same write with that deadline, if it sets one. 0 is none. A cache may keep the write's own."""

    def executor(self, side: int = 0) -> Executor:
        """Leaders with different values of `side` generate different ids. It is 0 for an elected leader."""

    def conflicts(self) -> Conflicts: ...


def owned_writes(datastore: Datastore, write: Write, owns: Callable[[bytes], bool]) -> list[Write]:
    """The part of a write that is for a shard with other token ranges than its own."""
    keys = write[KEYS]
    if all(map(owns, keys)):
        return [write]
    return [part for part in datastore.by_key(write) if owns(part[KEYS][0])] if len(keys) > 1 else []
