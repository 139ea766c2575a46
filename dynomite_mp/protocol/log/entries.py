"""What a shard's log holds: entries, made of operations, made of writes.

    Entry        one transaction of the leader's datastore; the unit of order and of commit
      Operation  one command, transaction or script of a client, with its request id and its reply
        Write    one command that makes an equal datastore equal again

An entry is encoded once, and the same bytes go to the log file and to the followers. In the steady state its keys and
writes are slices (slices.pyx). `entry_of` makes tuples of them.

docs/internals/replication.md has the terms.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import compile_constructors

RESERVED: Final = b"\xffdyno:log:"
"""Keys with this prefix belong to the log. Clients do not see them."""

# The kinds of a write
MODIFY: Final = 0  # its result depends on the key's value
OVERWRITE: Final = 1  # SET, DEL, RESTORE
CREATE: Final = 2  # the effect of SET NX or HSETNX
EXPECT: Final = 3  # no write: a check that the key, or a field of it, has not expired at the follower; or PFCOUNT
RELOAD: Final = 4  # no command: the effect is unknown, so followers reload the keys
REPLAY: Final = 5  # a merge repeats an earlier write on top of an overwrite that arrived late
CHECKPOINT: Final = 6  # a new leader's value of a key that differed from its log
CANCELLED: Final = 7  # no command: a merged pop whose element the other side had popped too
SENT_VALUE: Final = 8  # no command: a key's whole value, for the other datacenters
WANTED: Final = 9  # no command: another datacenter is asked for a key's whole value
REMINDER: Final = RESERVED + b"reminder:"
"""Begins the reply of a CANCELLED write that is no pop. The rest is a merged write, which the merge rules keep."""
KEPT: Final = RESERVED + b"kept:"
"""Begins the reply of a REPLAY with which memcached keeps writes for a hand-over. See `is_kept`."""

Write = tuple[int, int, tuple[bytes, ...], bytes, bytes, int]
"""Writes and operations are plain tuples, because msgpack decodes those in C. Constants name their fields."""
KIND: Final = 0
DATABASE: Final = 1
KEYS: Final = 2  # as in protocol.key_names
COMMAND: Final = 3
EXPECTED: Final = 4  # the reply that a follower must get, if any; a write without a command has its content here
DEADLINE: Final = 5  # in ms, which the command gives its key, or 0

# The source of an operation; any other value is the origin of the hand-over that it was merged from
AT_QUORUM: Final = 0
AT_ONE: Final = 1
FROM_REMOTE: Final = 2  # another datacenter
FROM_REMOTE_VALUE: Final = 3  # the same, for whole values

RESET: Final = 1 << 62
"""Origins from here on are about other datacenters, and are never forgotten. See replication.datacenters.origins."""
HOME: Final = 1 << 63
"""From here on they are moves of home datacenters. See replication.datacenters.homes."""

Operation = tuple[int, int, int, bytes | None, Sequence[Write], int]
ORIGIN: Final = 0
NUMBER: Final = 1  # with the origin, the request's id
TIMESTAMP: Final = 2  # in microseconds
REPLY: Final = 3  # None: too large to keep
WRITES: Final = 4
SOURCE: Final = 5

Position = tuple[int, int]
"""Epoch and sequence number of an entry. Elections compare positions."""
EPOCH: Final = 0
SEQ: Final = 1
START: Final[Position] = (0, 0)
SEQ_BITS: Final = 40
"""Other datacenters know a position as one number, with the epoch above these bits."""

Terms = list[tuple[int, int]]
"""Each term of a log with its first sequence number, oldest first. They are kept longer than their entries."""
TERM: Final = 0
FIRST_SEQ: Final = 1

NO_DEADLINE: Final = -1
NEW_KEY: Final = -2
"""In place of the deadline of a merged write: the write found no key in its own datacenter."""


class Entry(NamedTuple):
    term: int
    """The epoch of an elected leader, or the random term of an isolated leader. See messages.role_of."""
    seq: int
    commit: int
    """The highest sequence number that was committed when this entry was made."""
    operations: Sequence[Operation] = ()
    keys: Sequence[bytes] = ()
    """Every key of its writes."""
    present: dict[bytes, int] = {}
    """Keys that existed before the entry and that its writes build on, with their deadlines."""
    absent: Sequence[bytes] = ()
    """Keys that its writes build on and that did not exist. A follower deletes them first."""
    origins: dict[int, int] = {}
    """The highest request number of each origin in this entry."""
    clock: int = 0
    """Its time in microseconds: in a log's first entry, and with several datacenters. There it rises with each."""
    seen: dict[int, int] = {}
    """With several datacenters: how far the log has merged each of their logs, this entry included."""
    is_sent: bool = False
    """With several datacenters: all their shards that overlap this one get it, even if no write is for them."""


compile_constructors(Entry)

unpack: Final[Callable[[bytes | bytearray], Any]] = partial(msgpack.unpackb, use_list=False, strict_map_key=False)


def entry_of(packed: bytes) -> Entry:
    return Entry(*unpack(packed))


def is_kept(write: Write) -> bool:
    """Return whether it only keeps writes for a hand-over, packed in place of its reply. A checkpoint has their
    effect."""
    if write[KIND] == REPLAY:
        return write[EXPECTED].startswith(KEPT)
    return write[KIND] == CANCELLED and not write[KEYS]


def as_kept(writes: Sequence[Write]) -> list[Write]:
    return [(CANCELLED, 0, (), b"", pack(writes), 0)] if writes else []


def kept_in(write: Write) -> bytes:
    """Return the packed writes of a write for which `is_kept` holds."""
    return write[EXPECTED].removeprefix(KEPT)


def unkept(writes: Sequence[Write]) -> Sequence[Write]:
    """Return the writes of an operation, also if it only keeps them."""
    kept: Sequence[Write] = unpack(kept_in(writes[0])) if writes and is_kept(writes[0]) else writes
    return kept


def reminder_of(write: Write, expired_ms: int = 0) -> Write:
    """Keep a merged write in the log even if it changes nothing here. It may outdate another datacenter's earlier
    write, or take effect after a third datacenter's deletion. `expired_ms`: it is for a value that has expired then."""
    return CANCELLED, write[DATABASE], write[KEYS], b"", REMINDER + pack((write[KIND], *write[COMMAND:])), expired_ms


def remembered(write: Write) -> Write:
    """Return the write that a reminder is of. Any other write is returned as it is."""
    if write[KIND] != CANCELLED or not write[EXPECTED].startswith(REMINDER):
        return write
    kind, command, reply, deadline = unpack(write[EXPECTED].removeprefix(REMINDER))
    return kind, write[DATABASE], write[KEYS], command, reply, deadline


EMPTIED: Final = reminder_of((EXPECT, 0, (), b"", b"emptied", 0))[EXPECTED]
"""The content of a CANCELLED write: the key has lost its last element, so its deadline will never apply."""
