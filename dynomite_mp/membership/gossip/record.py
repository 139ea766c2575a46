"""The record of one member, the updates about it (Update), their order, and their encoding.

    Member = who (node_id) + what it says of itself (Profile, state, hints) + what is thought of it (Liveness)
    Update   = one such statement on its way; without a profile when the profile is not what changed

Updates about one member are totally ordered by (boot, incarnation, liveness): only the member itself raises its boot
and incarnation, others may only make it SUSPECT, DOWN or LEFT within one. So it does not matter in which order updates
arrive, nor how often.

Not here: the table of members and who wins a place (view.py), when to suspect (failure.py).

Invariants: a Profile that exists is valid (names without separators, a host that is not a wildcard, ports and tokens in
range, tokens sorted and distinct); decode() returns valid Update or raises BadUpdate, whatever the bytes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from ipaddress import ip_address
from typing import Any

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.config.values import NAME_SEPARATORS
from dynomite_mp.enums import NodeState
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.gossip.failure import RoundTrip, Suspicion
from dynomite_mp.membership.topology import LARGEST_TOKEN

Address = tuple[str, int]

LARGEST_ID = 2**64 - 1
LARGEST_NUMBER = 2**53
NAME_LIMIT = 255
TOKENS_LIMIT = 8192
HINTS_LIMIT = 4096
TOKEN_BYTES = 4


class Liveness(IntEnum):
    """The liveness of a member. If two updates name the same incarnation, the larger value wins."""

    ALIVE = 0
    SUSPECT = 1
    DOWN = 2
    LEFT = 3


class BadUpdate(ValueError):
    """A gossip packet or update is malformed."""


def is_wildcard(host: str) -> bool:
    """`0.0.0.0`, `::` and the like: an address to listen on, never one to reach somebody by."""
    if host in ("", "*"):
        return True
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False


@dataclass(frozen=True, slots=True)
class Profile:
    """What a node says of itself and rarely changes."""

    dc: str
    rack: str
    tokens: tuple[int, ...]
    host: str
    port: int
    """Peer port, TCP and UDP alike."""
    client_port: int = 0
    stats_port: int = 0
    hash: str = "murmur"
    hash_tag: bytes = b""
    version: str = ""
    claim: int = 0
    """If two nodes have the same place (datacenter, rack, tokens), the one with the higher claim holds it."""
    tls_port: int = 0

    def __post_init__(self) -> None:
        object.__setattr__(self, "tokens", tuple(sorted(set(self.tokens))))
        if problem := self._problem():
            raise TopologyError(f"node {self.host}:{self.port} {problem}", "")

    def _problem(self) -> str:
        for name in (self.dc, self.rack):
            if not 0 < len(name) <= NAME_LIMIT or any(c in NAME_SEPARATORS or not c.isprintable() for c in name):
                return f"has an unusable datacenter or rack name {name[:NAME_LIMIT]!r}"
        if is_wildcard(self.host) or len(self.host) > NAME_LIMIT or any(c in "$,|" or c <= " " for c in self.host):
            return "has an address by which nobody can reach it; set advertise:"
        if not 0 < self.port <= 65535 or not 0 <= self.client_port <= 65535 or not 0 <= self.stats_port <= 65535:
            return "has a port that is none"
        if not 0 < len(self.tokens) <= TOKENS_LIMIT or self.tokens[0] < 0 or self.tokens[-1] > LARGEST_TOKEN:
            return "has no token, too many, or one that is out of range"
        return ""

    @property
    def address(self) -> Address:
        return self.host, self.port

    @property
    def place(self) -> tuple[str, str, tuple[int, ...]]:
        return self.dc, self.rack, self.tokens

    def to_plain(self) -> list[Any]:
        tokens = b"".join(token.to_bytes(TOKEN_BYTES, "big") for token in self.tokens)
        return [
            self.dc, self.rack, tokens, self.host, self.port, self.client_port, self.stats_port,
            self.hash, self.hash_tag, self.version, self.claim, *([self.tls_port] if self.tls_port else []),
        ]  # fmt: skip

    @classmethod
    def from_plain(cls, plain: Any) -> "Profile":
        """Decode the result of to_plain. Fields that a later version appends are ignored."""
        if not isinstance(plain, list) or len(plain) < len(_PROFILE_TYPES):
            raise BadUpdate("a profile is a longer list")
        for place, kind in enumerate(_PROFILE_TYPES):
            value = plain[place]
            if type(value) is not kind or (isinstance(value, int) and not 0 <= value <= LARGEST_NUMBER):
                raise BadUpdate(f"a profile holds {value!r}")
        dc, rack, tokens, host, port, client_port, stats_port, hash_name, hash_tag, version, claim, *more = plain
        tls_port = more[0] if more and type(more[0]) is int and 0 <= more[0] <= 65535 else 0
        if len(tokens) % TOKEN_BYTES or len(hash_name) > NAME_LIMIT or len(hash_tag) > 2 or len(version) > NAME_LIMIT:
            raise BadUpdate("a profile's tokens or names have a wrong length")
        numbers = tuple(int.from_bytes(tokens[i : i + TOKEN_BYTES], "big") for i in range(0, len(tokens), TOKEN_BYTES))
        try:
            return cls(
                dc, rack, numbers, host, port, client_port, stats_port, hash_name, hash_tag, version, claim, tls_port
            )
        except TopologyError as problem:
            raise BadUpdate(problem.detail) from problem


_PROFILE_TYPES = (str, str, bytes, str, int, int, int, str, bytes, str, int)


@dataclass(frozen=True, slots=True)
class Update:
    """One update about one member. `by` is the id of the member that suspects it, or 0."""

    node_id: int
    boot: int
    incarnation: int
    liveness: Liveness
    state: NodeState
    edition: int
    """Incarnation in which the profile last changed: tells whether a profile known elsewhere is this one."""
    hints: Mapping[int, int] = field(default_factory=dict)
    by: int = 0
    profile: Profile | None = None

    @property
    def rank(self) -> tuple[int, int, int]:
        return self.boot, self.incarnation, self.liveness

    def encode(self) -> bytes:
        plain = [
            self.node_id, self.boot, self.incarnation, self.liveness, self.state, self.edition,
            dict(self.hints), self.by, self.profile.to_plain() if self.profile else None,
        ]  # fmt: skip
        packed: bytes = msgpack.packb(plain)
        return packed


def decode(plain: Any) -> Update:
    """Update from an unpacked list; fields that a later version appends are ignored."""
    if not isinstance(plain, list) or len(plain) < 9:
        raise BadUpdate("update is a longer list")
    node_id, boot, incarnation, liveness, state, edition, hints, by, profile, *_ = plain
    for number in (boot, incarnation, liveness, state, edition):
        if type(number) is not int or not 0 <= number <= LARGEST_NUMBER:
            raise BadUpdate(f"update holds {number!r} where a number belongs")
    if not is_id(node_id) or not (by == 0 or is_id(by)) or edition > incarnation:
        raise BadUpdate("update holds a wrong id or edition")
    if not isinstance(hints, dict) or len(hints) > HINTS_LIMIT or not all(map(_is_hint, hints.items())):
        raise BadUpdate("update holds wrong hint counts")
    try:
        return Update(
            node_id, boot, incarnation, Liveness(liveness), NodeState(state), edition, hints, by,
            None if profile is None else Profile.from_plain(profile),
        )  # fmt: skip
    except ValueError as problem:
        raise BadUpdate(str(problem)) from problem


def is_id(value: Any) -> bool:
    return type(value) is int and 0 < value <= LARGEST_ID


def _is_hint(item: tuple[Any, Any]) -> bool:
    return is_id(item[0]) and type(item[1]) is int and 0 <= item[1] <= LARGEST_NUMBER


class Member:
    """One member as this node knows it."""

    __slots__ = (
        "boot", "changed_ms", "edition", "heard_ms", "hints", "incarnation", "liveness", "node_id", "profile",
        "round_trip", "state", "suspicion", "timestamp",
    )  # fmt: skip

    def __init__(self, update: Update, profile: Profile, now_ms: int) -> None:
        self.node_id = update.node_id
        self.boot = update.boot
        self.incarnation = update.incarnation
        self.liveness = update.liveness
        self.state = update.state
        self.edition = update.edition
        self.hints = update.hints
        self.profile = profile
        self.suspicion: Suspicion | None = None
        self.round_trip = RoundTrip()
        self.heard_ms = 0
        """When the member last answered this node directly."""
        self.changed_ms = now_ms
        """When its liveness last changed."""
        self.timestamp = 0
        """Its hybrid clock, as last heard."""

    @property
    def rank(self) -> tuple[int, int, int]:
        return self.boot, self.incarnation, self.liveness

    @property
    def address(self) -> Address:
        return self.profile.address

    @property
    def is_present(self) -> bool:
        """Alive or suspected: takes part in everything."""
        return self.liveness <= Liveness.SUSPECT

    @property
    def shown_state(self) -> NodeState:
        """The state that others act on."""
        return self.state if self.is_present else NodeState.DOWN

    def update(self, *, full: bool = False, by: int = 0) -> Update:
        return Update(
            self.node_id, self.boot, self.incarnation, self.liveness, self.state, self.edition, self.hints, by,
            self.profile if full else None,
        )  # fmt: skip


def tokens_text(tokens: Sequence[int]) -> str:
    """Tokens for a log line."""
    shown = ",".join(str(token) for token in tokens[:4])
    return shown + (f",... ({len(tokens)})" if len(tokens) > 4 else "")
