"""The messages of the replication log. docs/internals/replication.md has the table of who sends which.

framing.py puts them into frames. The protocol tolerates loss, duplication and reordering.

A later release may append fields with defaults and append messages; a reader ignores those that it does not know.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import lru_cache
from typing import Any, Final, NamedTuple

from dynomite_mp.protocol.log.catch_up import RemoteFetch as RemoteFetch
from dynomite_mp.protocol.log.catch_up import RemoteValues as RemoteValues
from dynomite_mp.protocol.log.entries import START, Position, Write
from dynomite_mp.protocol.log.records import Request, compile_constructors

VERSION: Final = 2
"""Of the protocol. Release 0.3.0 has version 1, which ends with Touch and with `Status.has_prior_keys`."""

# The kinds of a request
READ: Final = 0
WRITE: Final = 1
BLIND: Final = 2  # an overwrite that its coordinator has already acknowledged; the payload is its writes
MERGE: Final = 3  # one entry of a former leader whose replies did not wait for a majority
VALUES: Final = 4  # whole values of a former leader
REMOTE: Final = 5  # a remote entry: writes, `present`, `absent`, `seen`, a Page or None, moves, and optional times
AWAIT: Final = 6  # is answered when the shard has merged that origin up to that number
MOVE_HOME: Final = 7  # a rule, the datacenter, and whether the move is forced
WANT_KEYS: Final = 8  # a datacenter, and keys whose values a repair has found to be right there
RECALL: Final = 9  # the number and `since` of an earlier write of this origin, whose stored reply is wanted
UNCONFIRMED: Final = 10  # a datacenter and keys; the reply is what it must AWAIT to have their writes, if anything

# The fields of the payloads
MERGE_SOURCE, MERGE_OPERATIONS, MERGE_PRESENT = range(3)
VALUES_SOURCE, VALUES_WRITES, VALUES_TIMESTAMPS = range(3)
REMOTE_WRITES, REMOTE_PRESENT, REMOTE_ABSENT, REMOTE_SEEN, REMOTE_PAGE, REMOTE_MOVES = range(6)
REMOTE_OFFSET: Final = 7  # optional, behind the times; see replication/datacenters/deadlines.py

MOVED: Final = b"\0"
"""The reply to a write whose home is another datacenter."""

# The levels of a request
AT_MAJORITY: Final = 0
AT_ANY: Final = 1  # DC_ONE
AT_EVERY_DATACENTER: Final = 2

Page = tuple[bool, Sequence[Write]]
"""Of a sync from a leader of release 0.3.0: whether it is the last one, and whole values."""
PAGE_IS_LAST: Final = 0
PAGE_WRITES: Final = 1


class Role(IntEnum):
    """Which requests a replica takes."""

    FOLLOWER = 0  # none; it may also be a candidate, or have no leader
    ISOLATED_LEADER = 1  # those at DC_ONE, while nobody can be elected
    LEADER = 2


@lru_cache(1024)  # so that compiled callers run no interpreted code
def role_of(term: int) -> Role:
    """Return the role with that term. An isolated leader draws a negative one, so that it can never be an epoch."""
    return Role.LEADER if term > 0 else Role.ISOLATED_LEADER if term else Role.FOLLOWER


def isolated_term(nonce: int) -> int:
    """Return the term of an isolated leader that has drawn this positive random number."""
    return -nonce


def is_later_epoch(term: int, other: int) -> bool:
    """Return whether both terms are of elected leaders, and the first one is later."""
    return role_of(other) is Role.LEADER and term > other


class Contents(IntEnum):
    """How a datastore's keys relate to its replica's log."""

    EXACT = 0  # they are the result of the log, apart from dirty keys
    AHEAD = 1  # the dirty keys also have the effects of later entries, which the log does not have
    MIXED = 2  # entries were applied on top of that, so no leader ever had this state
    LOST = 3  # the datastore has lost keys, or a full sync has begun
    UNKNOWN = 4  # it has keys and no position; they are never deleted unless they were merged


class Remains(IntEnum):
    """What the datastore of a replica that is LOST still holds."""

    NOTHING = 0
    KEYS = 1  # of this cluster and of unknown age, because the position is gone
    PART = 2  # old and new keys of an unfinished sync
    ELSEWHERE = 3  # only in a Status, with any contents: the replica's keys are in the datastore that it used before


class Handicap(IntEnum):
    """Why another replica would be a better leader."""

    NONE = 0
    LITTLE_ROOM = 1  # its datastore is nearly or entirely out of memory, or has evicted keys before
    UNREAD_CLOCK = 2  # its datastore has expired keys while no node read its clock
    EXPIRED_EARLY = 3  # its clock was ahead, so keys with deadlines may be missing


class Decision(NamedTuple):
    """What an operator has ordered about a shard's elections. Replicas store and pass on the one with the highest
    serial number."""

    serial: int = 0
    lost: tuple[str, ...] = ()
    """No election waits for these members."""
    leader: str = ""
    """This member wins the next unclean election."""


class Keys(IntEnum):
    """The keys that a scan lists."""

    ALL = 0
    EXPIRING = 1  # those with a deadline, of their own or of a field, up to a time
    CHANGED = 2  # those that were written behind an entry
    NAMES = 3  # all, without their values; only between datacenters


class CatchingUp(IntEnum):
    """Whether a shard is missing writes of another datacenter that no log will send."""

    NO = 0
    COPIES = 1
    WAITS = 2  # the datacenter that has them must first get writes of this shard


class RemoteStatus(NamedTuple):
    """What an elected leader says about the other datacenters."""

    origin: int
    """Under which they know its log; 0: it is not ready for them."""
    origins: dict[int, int]
    """How far it has merged their logs."""
    is_filling: bool
    """It has started empty and is getting their keys, so it serves no client."""
    reaches_all: bool
    """It hears all of them, and has every write of DC_EACH_SAFE_QUORUM."""
    sent: int = 0
    """The number of its last entry for them."""
    is_behind: bool = False
    """It serves no client yet: it is a sole replica that is missing the writes of its absence, or an empty cache, or an
    operator has chosen another datacenter's keys."""
    first: int | None = None
    """It sends entries only to a shard that has this position in its log. None: it supplies no catch-up."""
    catching_up: int = CatchingUp.NO
    eviction: int = 0
    """See replication.datacenters.reloads."""

    @property
    def supplies(self) -> bool:
        return self.first is not None and not self.is_filling

    @property
    def serves(self) -> bool:
        return not (self.is_filling or self.is_behind)


class Status(NamedTuple):
    """One replica, as its node's heartbeat describes it. Statuses are also the pre-vote."""

    log_id: int
    epoch: int
    leader: str
    """The elected leader that it hears, or itself; empty: none."""
    term: int
    """Not 0 while it takes requests. It encodes `role`."""
    position: Position
    acknowledged: Position | None
    """No entry that it has ever acknowledged is later than this. None: it does not know."""
    commit: Position
    contents: int
    is_dirty: bool
    is_open: bool
    """Its datastore takes writes."""
    can_lead: bool
    unmerged: int
    """Entries whose replies it has given without a majority."""
    in_sync: Sequence[str] = ()
    """Of a leader: the replicas that have every write that it has acknowledged."""
    has_quorum: bool = False
    is_full: bool = False
    """Of a leader: its datastore is out of memory."""
    lags: Sequence[tuple[str, int, int]] = ()
    """Of a leader: each follower, and how many entries and milliseconds it is behind."""
    remote: Sequence[Any] | None = None
    """A RemoteStatus."""
    has_prior_keys: bool = False
    """Its keys predate the log, and are still to be merged with the leader's."""
    remains: int = Remains.NOTHING
    reach: Position = START
    """Its datastore may have the writes up to here, although its position is lower or unknown."""
    sync: int = 0
    """Not 0 while it needs a sync. The number rises with the sync's progress."""
    admitted: str = ""
    """Of a leader: the replica that may sync."""
    handicap: int = Handicap.NONE
    decision: Sequence[Any] = ()
    """A Decision."""
    is_member: bool = True
    """It knows the highest epoch that it can have voted in. Until then it follows nobody."""
    can_vote: bool = True
    """False while it cannot write its ballot. The pre-vote must not count a vote that will not come."""
    may_repeat: bool = False
    """Of a leader: it cannot tell which requests have run. It began with keys but no position, or may have lost entries
    that another datacenter has."""
    is_reading: bool = False
    """It reads values for another replica, and their size explains the time that this has taken."""
    may_have_evicted: bool | None = None
    """Its datastore evicts, or may still be missing keys that were evicted. None: unknown, as of a node of 0.3.0."""
    terms: Sequence[tuple[int, int]] = ()
    """Of a leader: the last terms of its log with their first entries, its own included."""
    may_predate_shard: bool = False
    """Its keys have no position, and may be from any time before the topology change that has made the shard."""
    logged: Position = START
    """While it has no leader: its last entry of an elected leader, if that is later than `position`."""
    can_fetch: bool = False
    """It has no leader, and could apply the entries of another replica's log."""
    likely: Position = START
    """With dirty keys: nothing shows that a value is wrong up to here. Without a position: the last one of its keys."""
    may_miss_prior_keys: bool = False
    """It has prior keys, which may be far fewer than the leader's. Fan-out keeps them nearly equal, so it is exempt."""
    named_from: int = 0
    """It can name the keys of all writes from this entry on. 0 unless the leader misses some for another datacenter,
    or it is an empty cache without a leader."""

    @property
    def soundness(self) -> tuple[Position, Position]:
        return max(self.likely, self.position), self.position

    @property
    def role(self) -> Role:
        return role_of(self.term)

    @property
    def precedence(self) -> tuple[Role, int]:
        """Of several replicas that claim to lead, the one with the highest precedence is reported as the leader."""
        return self.role, abs(self.term)


class Heartbeat(NamedTuple):
    boot: int
    sent_us: int
    """By the sender's monotonic clock."""
    wall_us: int
    offset_us: int | None
    """The sender's wall clock when the target's last heartbeat arrived, minus that heartbeat's `sent_us`."""
    hears: Sequence[str]
    hears_directly: Sequence[str]
    statuses: dict[str, Sequence[Any]]
    version: int = 1
    outboxes: dict[str, int] = {}
    """For each shard with overwrites in the sender's outbox: the entry that the oldest one came after."""


class Relay(NamedTuple):
    """A frame between two nodes that cannot reach each other, by way of a third."""

    target: str
    frame: bytes


class VoteRequest(NamedTuple):
    epoch: int
    position: Position


class Vote(NamedTuple):
    """A promise to ignore earlier epochs. The candidate judges by the status whether it may lead."""

    epoch: int
    status: Sequence[Any]


class Follow(NamedTuple):
    """Asks the leader for a LogInfo."""

    epoch: int
    number: int


class LogInfo(NamedTuple):
    """The shape of the leader's log, from which a follower finds where its own log diverged."""

    epoch: int
    terms: Sequence[tuple[int, int]]
    """Each term with its first sequence number."""
    first: int
    last: int
    number: int
    """Of the Follow that it answers, or 0. An older answer would make the follower drop acknowledged entries."""
    base: int = 0
    """That of the leader's ballot."""
    known_after: int | None = None
    """The leader knows the keys of all writes behind this entry."""
    has_lost_writes: bool = False
    empty_at: int = 0
    """That of the leader's ballot."""
    epoch_ids: dict[int, int] = {}
    """Of the epochs among `terms`, as far as the leader knows them; see EntryLog."""
    is_in_fill: bool = False
    """The shard has only a part of another datacenter's keys."""


class Append(NamedTuple):
    epoch: int
    previous: int
    entries: Sequence[bytes]
    round: int
    """Followers repeat it, which confirms the leader's epoch for reads."""
    commit: int
    keep_from: int
    """Some replica still needs the entries from here on."""


class Ack(NamedTuple):
    epoch: int
    clean: int
    """The datastore holds exactly the result of the log up to here. Only this counts towards a commit."""
    applied: int
    round: int
    resume: int
    """Not 0: send the entries from here on."""


class Fetch(NamedTuple):
    """Asks for the values of keys (a key reload), or for the next page of a scan."""

    epoch: int
    number: int
    keys: Sequence[bytes]
    cursor: int | bytes | None
    """0 begins a scan."""
    page_keys: int
    is_portable: bool
    """The follower's datastore has refused the compact form of values."""
    after: int = 0
    """The values must include this entry."""
    scan: int = 0
    """A random number for each scan; 0: the sender has version 1."""
    which: int = Keys.ALL
    bound: int = 0
    """The time or the entry that `which` refers to."""
    skip: Sequence[bytes] = ()
    """Large keys that the sender already has."""
    only_missing: bool = False
    """Of `keys`, only those that do not exist are wanted."""
    fields: dict[bytes, list[bytes]] | None = None
    """Of `keys`, only these fields and the deadlines are wanted; see replication.log.partial_reloads."""


class Values(NamedTuple):
    """Values as they were just after the entry `seq`."""

    epoch: int
    number: int
    seq: int
    writes: Sequence[Write]
    cursor: int | bytes | None
    origins: dict[int, int]
    term: int | None = None
    """Of that entry. None: it is `epoch`."""
    is_void: bool = False
    """The scan cannot go on, and nothing else in this message counts."""
    part: int = 0
    """A large answer is several messages, which count from 0."""
    has_more: bool = False
    clock_ms: int = 0
    """The source's clock, by which its datastore has expired keys."""
    is_mixed: bool = False
    """`origins` may also name requests that the log does not have."""


class Part(NamedTuple):
    """A piece of a frame that is too large to send at once. See replication.log.bulk."""

    channel: int
    queue: int
    number: int
    is_last: bool
    content: bytes | memoryview
    confirmed: int = 0
    """The number of parts that the sender no longer has."""
    sent_ms: float = 0.0


class Receipt(NamedTuple):
    channel: int
    queue: int
    received: int
    """The number of parts without a gap, or -1 if the receiver has lost those that it had confirmed."""
    sent_ms: float = 0.0
    """Of the part that it answers."""


class Touch(NamedTuple):
    """A sample of the keys that clients read, so that the replicas which did not answer keep them when they evict."""

    keys: Sequence[bytes]


class Requests(NamedTuple):
    term: int
    origin: int
    previous: int
    """The number of the request sent before these; 0: there is no earlier one that is still wanted."""
    requests: Sequence[Request]


class Replies(NamedTuple):
    term: int
    origin: int
    commit: int
    in_sync: Sequence[str]
    is_early: bool
    """They did not wait for a majority."""
    replies: Sequence[tuple[int, bytes | None]]
    """None: the request was executed, and its reply is no longer known."""
    after: Sequence[int] = ()
    """To another datacenter: it has these writes when it has merged this origin up to this number."""


class Inquiry(NamedTuple):
    """Asks which requests the leader has, so that only lost ones are sent again."""

    term: int
    origin: int
    through: int
    """The number of the last request that was sent."""


class Held(NamedTuple):
    term: int
    origin: int
    through: int
    idle_ms: dict[int, int]
    """The unanswered requests that the leader has, each with the time since it last made progress."""
    stuck: Sequence[int]
    """Those that may be the reason why its datastore does not answer."""
    interrupted: Sequence[int] = ()
    """Those that were running when its datastore's connection ended. Such a message is no answer to an Inquiry."""


class Decide(NamedTuple):
    """An operator's order, from any node."""

    lost: Sequence[str] = ()
    leader: str = ""
    accepts_loss: bool = False


class Busy(NamedTuple):
    """The sender is about to handle a large value or transaction, and may send no heartbeat for so long."""

    for_ms: float


class FetchEntries(NamedTuple):
    """Asks a replica whose log is ahead of its datastore for the entries behind the sender's last one."""

    after: Position
    base: int
    """That of the sender's ballot."""
    epoch_ids: dict[int, int] = {}
    """As in LogInfo."""


class Entries(NamedTuple):
    after: Position
    entries: Sequence[bytes]
    """Empty: this log does not continue the other one."""
    commit: int
    epoch_ids: dict[int, int] = {}
    """As in LogInfo."""


Message = (
    Heartbeat | Relay | VoteRequest | Vote | Follow | LogInfo | Append | Ack | Fetch | Values | Requests | Replies
    | Touch | Part | Receipt | Inquiry | Held | Decide | Busy | RemoteFetch | RemoteValues | FetchEntries | Entries
)  # fmt: skip
MESSAGES: Final[tuple[Any, ...]] = (
    Heartbeat, Relay, VoteRequest, Vote, Follow, LogInfo, Append, Ack, Fetch, Values, Requests, Replies, Touch,
    Part, Receipt, Inquiry, Held, Decide, Busy, RemoteFetch, RemoteValues, FetchEntries, Entries,
)  # fmt: skip
compile_constructors(*MESSAGES, Status)


def known(kind: Any, fields: Sequence[Any]) -> Any:
    count = len(kind._fields)
    return tuple.__new__(kind, fields) if len(fields) == count else kind(*fields[:count])
