"""The vocabulary of histories: what clients asked, what they were told, and what a check reports.

Times are seconds on one clock that all clients share: a simulator's clock, or time.monotonic().
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

Words = tuple[bytes, ...]
QUORUM_LEVELS = frozenset({"DC_QUORUM", "DC_SAFE_QUORUM", "DC_EACH_SAFE_QUORUM"})
RELEASE = b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end"
"""The script that releases a lock: EVAL RELEASE 1 key token."""
UNKNOWN_TEXT = "outcome unknown"
DATA_ERRORS = ("WRONGTYPE", "ERR value is not an integer")
"""Errors that Redis gives because of a key's value. They are replies, and the model must agree with them."""


@dataclass(frozen=True, slots=True)
class Transaction:
    """The commands between MULTI and EXEC. The reply is that of EXEC."""

    commands: tuple[Words, ...]


Request = Words | Transaction


@dataclass(frozen=True, slots=True)
class Error:
    """An error reply, without the leading minus sign."""

    text: str


class Outcome(enum.Enum):
    REPLY = "reply"  # it took effect once, between its start and its end
    REFUSED = "refused"  # it must have no effect, then or later
    UNKNOWN = "unknown"  # it may take effect once, at any time after its start


@dataclass(frozen=True, slots=True, eq=False)
class Operation:
    """One request and its outcome. A client starts an operation only after its previous one has ended."""

    client: int
    node: str
    request: Request
    level: str
    start_s: float
    end_s: float
    outcome: Outcome
    reply: Any = None
    """As hiredis reads RESP2: bytes (also for a status), int, None or a list. An error is an Error."""

    @property
    def commands(self) -> tuple[Words, ...]:
        return commands_of(self.request)

    @property
    def latest_s(self) -> float:
        """The latest time at which it can have taken effect."""
        return math.inf if self.outcome is Outcome.UNKNOWN else self.end_s

    def __str__(self) -> str:
        text = "; ".join(" ".join(map(shown, words)) for words in self.commands)
        text = f"MULTI; {text}; EXEC" if isinstance(self.request, Transaction) else text
        result = shown(self.reply) if self.outcome is Outcome.REPLY else f"{self.outcome.name} {shown(self.reply)}"
        return f"{self.start_s:.4f}..{self.end_s:.4f} client {self.client} at {self.node}: {text} -> {result}"


@dataclass(frozen=True, slots=True)
class Period:
    start_s: float
    end_s: float
    nodes: frozenset[str] | None = None
    """The nodes whose clients it concerns; None means all."""

    def overlaps(self, start_s: float, end_s: float) -> bool:
        return self.start_s <= end_s and start_s <= self.end_s

    def concerns(self, operation: Operation) -> bool:
        is_there = self.nodes is None or operation.node in self.nodes
        return is_there and self.overlaps(operation.start_s, operation.end_s)


@dataclass(frozen=True)
class Conditions:
    """What the test knows about the run. Only `clock_tolerance_s` matters at quorum levels."""

    clock_tolerance_s: float = 0.0
    """How far the nodes' clocks may disagree. A key may expire this much before or after its deadline."""
    partitions: tuple[Period, ...] = ()
    """When a replica may have led without a majority, until its writes were merged; `nodes` is the minority side."""
    crashes: tuple[Period, ...] = ()
    """A SET or DEL at DC_ONE that was acknowledged in such a period may be lost with the only rack that had it."""
    settled_s: float = math.inf
    """Reads that start after this time come after all writes, and after the replicas have converged."""


@dataclass(frozen=True)
class Violation:
    """A broken promise with its evidence. str() gives the counter-example."""

    kind: str
    key: bytes
    lines: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join([f"{self.kind}: {shown(self.key)}", *(f"    {line}" for line in self.lines)])


def commands_of(request: Request) -> tuple[Words, ...]:
    return request.commands if isinstance(request, Transaction) else (request,)


def key_of(words: Words) -> bytes:
    return words[3] if words[0] == b"EVAL" else words[1]


def outcome_of(request: Request, reply: Any, unknown_texts: Iterable[str] = (UNKNOWN_TEXT,)) -> Outcome:
    """What a reply means under the contract: an error is a refusal unless it says that the outcome is unknown.

    A request that was sent and got no reply at all is UNKNOWN; the caller decides that.
    """
    if isinstance(reply, Error):
        if reply.text.startswith(DATA_ERRORS):
            return Outcome.REPLY
        return Outcome.UNKNOWN if any(text in reply.text for text in unknown_texts) else Outcome.REFUSED
    if not isinstance(request, Transaction):
        return Outcome.REPLY
    if reply is None:
        return Outcome.REFUSED
    outcomes = {outcome_of(words, part, unknown_texts) for words, part in zip(request.commands, reply, strict=True)}
    return outcomes.pop() if len(outcomes) == 1 else Outcome.UNKNOWN


def shown(value: Any) -> str:
    if isinstance(value, bytes):
        return "<release script>" if value == RELEASE else value.decode(errors="backslashreplace")
    if isinstance(value, list | tuple):
        more = [f"and {len(value) - 8} more"] if len(value) > 8 else []
        return f"[{', '.join([*map(shown, value[:8]), *more])}]"
    if isinstance(value, Error):
        return f"({value.text[:70]})"
    return "nil" if value is None else str(value)
