"""A process's report about the rest of the cluster: metrics with a variable number of rows, which counters cannot hold.

    io[*]        --post once a second-->  its board in the counter slab  --read at any time-->  admin, status
    replication  --post once a second-->  its board                      --^

A `Bulletin` is plain data; `encode` and `decode` are its form on the board, a msgpack map of lists of rows. The columns
of a row are the fields of its class, in their order. Not here: the board itself (counters.pyx, slab.py), who is in the
cluster and why (gossip), what is shown of it.

Invariants: an encoded bulletin fits the board; rows that do not fit are left out, the last first, and counted. A reader
ignores columns and keys that it does not know, and takes the default of a column that is missing.
"""

import functools
import operator
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.enums import NodeState
from dynomite_mp.ipc.layout import BULLETIN_BYTES

ERROR_CHARACTERS: Final = 60
REFUSED: Final = "refused: "  # prefix of a peer's last error if TLS or the cluster identity check has failed
_ENVELOPE_BYTES: Final = 256  # keys, list heads and the number of rows left out


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A node of the cluster, as the process that posts it sees it."""

    dc: str
    rack: str
    host: str
    port: int
    token: int
    token_count: int = 1
    is_local: bool = False
    state: int = NodeState.UNKNOWN
    """The state from gossip, or UNKNOWN if there is none."""
    flavour: str = "unknown"
    """ours, c, or unknown."""
    client_port: int = 0


@dataclass(frozen=True, slots=True)
class PeerRow:
    """The connections of one process to one other node, taken together."""

    host: str
    port: int
    links: int = 0
    links_up: int = 0
    flavour: str = "unknown"
    """`ours` or `c` (Netflix Dynomite), from its first reply; `unknown` before that."""
    is_silent: bool = False
    """The peer is unresponsive: it owes replies and has sent nothing for too long."""
    is_resting: bool = False
    """An operator has taken the peer out of service."""
    in_flight: int = 0
    """Requests that it has not answered."""
    waiting_bytes: int = 0
    """Bytes of these requests."""
    times_up: int = 0
    last_error: str = ""
    state: int = int(NodeState.UNKNOWN)
    """The state from the peer poll, unless it is NORMAL. DOWN means that the peer does not answer."""

    @property
    def is_mute(self) -> bool:
        """Whether the peer is unresponsive although it seems to be connected."""
        return self.is_silent or (self.links_up > 0 and self.state == NodeState.DOWN)


@dataclass(frozen=True, slots=True)
class LagRow:
    """The writes that a remote datacenter has not confirmed, and totals since this process started."""

    name: str
    waiting: int = 0
    waiting_bytes: int = 0
    oldest_ms: int = 0
    sent: int = 0
    failed_over: int = 0
    dropped: int = 0


@dataclass(frozen=True, slots=True)
class HintRow:
    """The hints that wait for one replica of this datacenter, or for a whole remote datacenter."""

    name: str
    """Its peer address, or `datacenter NAME`."""
    records: int = 0
    size_bytes: int = 0
    oldest_ms: int = 0
    dirty: str = ""
    """Why hints are missing and a repair is needed; empty if none is missing."""
    lost: int = 0
    """Hints dropped since the process started."""


@dataclass(frozen=True, slots=True)
class RepairRow:
    """The running anti-entropy repair of this node, or else the last one."""

    run: str
    why: str = ""
    """asked for, round, or dirty."""
    state: str = "running"
    """running, done, or failed."""
    started_ms: int = 0
    ended_ms: int = 0
    peers: int = 0
    peers_done: int = 0
    keys_read: int = 0
    keys_compared: int = 0
    keys_differing: int = 0
    keys_mended: int = 0
    call_bytes: int = 0
    text: str = ""
    """What failed, or who was left out and why."""


@dataclass(frozen=True, slots=True)
class CertificateRow:
    """The certificate of a TLS file that expires first."""

    setting: str
    subject: str = ""
    expires_at_s: int = 0


@dataclass(frozen=True, slots=True)
class ReplicaRow:
    """One replica of one shard of the replication log."""

    shard: str
    address: str
    role: str = "unreachable"
    """leader, follower, catching up, full sync, isolated, no leader, no datastore, unknown data, or unreachable."""
    epoch: int = 0
    lag_entries: int = 0
    lag_ms: int = 0
    trouble: str = ""


WAITING, UNDECIDED, DECLARED, LOSS = "waiting", "undecided", "declared", "loss"
CATCHING_UP, SET_ASIDE = "catching up", "set aside"


@dataclass(frozen=True, slots=True)
class RecoveryRow:
    """What one of this node's replicas has for `recover`."""

    shard: str
    state: str
    """WAITING for `nodes`; UNDECIDED, and the one of `nodes` could lead; `nodes` are DECLARED lost; or a LOSS of writes
    that no operator has accepted. A shard that is CATCHING_UP with another datacenter needs no operator. With
    SET_ASIDE, `reason` is the file of those writes."""
    nodes: tuple[str, ...] = ()
    """Node ids."""
    reason: str = ""
    gives_up: str = ""
    is_remote: bool = False
    """The shard has a leader, and `nodes` are of another datacenter."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "nodes", tuple(self.nodes))  # msgpack gives a list


@dataclass(frozen=True, slots=True)
class HomeRow:
    """A rule of the setting `homes`, with the datacenter that orders its keys now; with several while it moves."""

    rule: str
    datacenter: str


@dataclass(frozen=True, slots=True)
class ConflictCount:
    """Writes of other datacenters that were concurrent with a write here, since the io worker started."""

    kind: str
    outcome: str
    count: int


@dataclass(frozen=True, slots=True)
class ConflictRow:
    """One recent conflict between datacenters."""

    key: str
    database: int
    kind: str
    outcome: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class ModeRow:
    """A replication mode of compat/ that the node uses in place of the log."""

    reason: str
    name: str = "fanout"  # release 0.3.0 posts only the reason


@dataclass(frozen=True, slots=True)
class Bulletin:
    members: tuple[MemberRow, ...] = ()
    peers: tuple[PeerRow, ...] = ()
    datacenters: tuple[LagRow, ...] = ()
    left_out: int = 0
    hints: tuple[HintRow, ...] = ()
    repairs: tuple[RepairRow, ...] = ()
    certificates: tuple[CertificateRow, ...] = ()
    alerts: tuple[str, ...] = ()
    """Refused peers and refused certificates, as sentences."""
    replicas: tuple[ReplicaRow, ...] = ()
    recoveries: tuple[RecoveryRow, ...] = ()
    homes: tuple[HomeRow, ...] = ()
    conflict_counts: tuple[ConflictCount, ...] = ()
    conflicts: tuple[ConflictRow, ...] = ()
    modes: tuple[ModeRow, ...] = ()
    server_names: tuple[str, ...] = ()
    """The host names that connected TLS clients have asked for."""
    client_issuers: tuple[str, ...] = ()
    """The fingerprints of the CAs of connected clients' certificates."""

    def peer(self, host: str, port: int) -> PeerRow | None:
        return next((row for row in self.peers if (row.host, row.port) == (host, port)), None)

    @property
    def mode(self) -> ModeRow:
        return next(iter(self.modes), ModeRow("", "log" if self.replicas else "none"))

    @property
    def own_addresses(self) -> set[str]:
        return {f"{host}:{one.port}" for one in self.members if one.is_local for host in (one.host, f"[{one.host}]")}


REFUSED_VALUE: Final = "it cannot take the value of"
STALLED: Final = "the datastore has not finished a transaction; look there for a slow command or CLIENT PAUSE"
DATASTORE_CLOCK: Final = "its datastore's clock may differ from this node's; set the clock of that machine"
UNSYNCED: Final = "acknowledged writes may not be on the disk"  # begins an alert
LOCKED_OUT: Final = "no client has connected with the new TLS settings"  # begins an alert
SHARED_STRAYS: Final = "shared_strays"  # a RecoveryRow: the logs of two replicas can write the same key
MODES_KEY: Final = "fanout"  # as in release 0.3.0
LOG_ROWS: Final[dict[str, Any]] = {
    "recoveries": RecoveryRow, "homes": HomeRow, "conflict_counts": ConflictCount, "conflicts": ConflictRow,
    "replicas": ReplicaRow,
}  # fmt: skip
"""Only the io worker that runs the replication log posts these."""


def encode(bulletin: Bulletin, limit_bytes: int = BULLETIN_BYTES) -> bytes:
    """Encode a bulletin in at most `limit_bytes`. Rows are dropped from the end of `keys`."""
    room = limit_bytes - _ENVELOPE_BYTES
    left_out = bulletin.left_out
    keys = ["alerts", "certificates", "repairs", "datacenters", "hints", "peers", "members", *LOG_ROWS]
    keys += [key for key in ("server_names", "client_issuers") if getattr(bulletin, key)]
    rows = {MODES_KEY: bulletin.modes} | {key: getattr(bulletin, key) for key in keys}
    document: dict[str, Any] = {key: list(map(_plain, own)) for key, own in rows.items()}
    packed: bytes = msgpack.packb(document | {"left_out": left_out})
    if len(packed) <= room:
        return packed
    for key in rows:
        kept: list[list[Any]] = []
        for plain in document[key]:
            room -= len(msgpack.packb(plain))
            if room < 0:
                left_out += 1
            else:
                kept.append(plain)
        document[key] = kept
    document["left_out"] = left_out
    return bytes(msgpack.packb(document))


def decode(value: bytes) -> Bulletin:
    """Decode a bulletin. An empty board gives an empty bulletin."""
    if not value:
        return Bulletin()
    document = msgpack.unpackb(value)
    return Bulletin(
        _rows(MemberRow, document.get("members", ())),
        _rows(PeerRow, document.get("peers", ())),
        _rows(LagRow, document.get("datacenters", ())),
        document.get("left_out", 0),
        _rows(HintRow, document.get("hints", ())),
        _rows(RepairRow, document.get("repairs", ())),
        certificates=_rows(CertificateRow, document.get("certificates", ())),
        alerts=tuple(text for text, *_ in document.get("alerts", ())),
        modes=_rows(ModeRow, document.get(MODES_KEY, ())),
        client_issuers=tuple(text for text, *_ in document.get("client_issuers", ())),
        server_names=tuple(text for text, *_ in document.get("server_names", ())),
        **{key: _rows(kind, document.get(key, ())) for key, kind in LOG_ROWS.items()},
    )


def _plain(row: object) -> list[Any]:
    if isinstance(row, str):
        return [row]
    kind: type = type(row)
    return list(_reader_of(kind)(row))


@functools.cache
def _reader_of(kind: Any) -> Callable[[object], tuple[Any, ...]]:
    return operator.attrgetter(*(field.name for field in fields(kind)))


def _rows(kind: Any, plain: Iterable[Sequence[Any]]) -> tuple[Any, ...]:
    known = len(fields(kind))
    return tuple(kind(*row[:known]) for row in plain)


def seen_state(said: NodeState, peer: PeerRow | None) -> NodeState:
    """Return another node's state, combining gossip (`said`), the peer poll and the state of the connections."""
    if said in (NodeState.UNKNOWN, NodeState.NORMAL) and peer and peer.links_up and peer.state != NodeState.UNKNOWN:
        return NodeState(peer.state)
    if said is not NodeState.UNKNOWN or peer is None:
        return said
    if peer.links_up:
        return NodeState.NORMAL
    return NodeState.DOWN if peer.last_error or peer.times_up else NodeState.UNKNOWN


def shortened(error: str) -> str:
    """A reason that fits a column."""
    return error if len(error) <= ERROR_CHARACTERS else error[: ERROR_CHARACTERS - 3] + "..."


def merged(bulletins: Sequence[Bulletin]) -> Bulletin:
    """Merge the bulletins of a node's processes. Connections are added up, and each member appears once."""
    members: dict[tuple[str, int], MemberRow] = {}
    peers: dict[tuple[str, int], PeerRow] = {}
    datacenters: dict[str, LagRow] = {}
    for bulletin in bulletins:
        for member in bulletin.members:
            members.setdefault((member.host, member.port), member)
        for peer in bulletin.peers:
            other = peers.get((peer.host, peer.port))
            peers[peer.host, peer.port] = peer if other is None else _together(other, peer)
        for lag in bulletin.datacenters:
            datacenters.setdefault(lag.name, lag)
    return Bulletin(
        tuple(members.values()),
        tuple(peers.values()),
        tuple(datacenters.values()),
        sum(bulletin.left_out for bulletin in bulletins),
        tuple(row for bulletin in bulletins for row in bulletin.hints),
        tuple(row for bulletin in bulletins for row in bulletin.repairs),
        certificates=tuple(dict.fromkeys(row for bulletin in bulletins for row in bulletin.certificates)),
        modes=tuple(row for bulletin in bulletins for row in bulletin.modes),
        client_issuers=tuple(one for bulletin in bulletins for one in bulletin.client_issuers),
        server_names=tuple(name for bulletin in bulletins for name in bulletin.server_names),
        alerts=tuple(dict.fromkeys(text for bulletin in bulletins for text in bulletin.alerts)),
        **{key: tuple(row for bulletin in bulletins for row in getattr(bulletin, key)) for key in LOG_ROWS},
    )


def _together(one: PeerRow, other: PeerRow) -> PeerRow:
    """Add up the connections of two processes to one node."""
    return replace(
        one,
        links=one.links + other.links,
        links_up=one.links_up + other.links_up,
        flavour=one.flavour if one.flavour != "unknown" else other.flavour,
        is_silent=one.is_silent or other.is_silent,
        is_resting=one.is_resting or other.is_resting,
        in_flight=one.in_flight + other.in_flight,
        waiting_bytes=one.waiting_bytes + other.waiting_bytes,
        times_up=one.times_up + other.times_up,
        last_error=one.last_error or other.last_error,
        state=one.state if one.state != NodeState.UNKNOWN else other.state,
    )
