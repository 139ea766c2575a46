"""Decides which of two running nodes is the member that both claim to be, as after a machine was cloned.

The member is the instance that its peers reach at the address that they have for it. A connecting node names its
instance in DYNO HELLO, and the peer's profile has the verdict.

Invariant: a node is a duplicate only if the other instance has answered after this one connected. So a connection that
a crashed machine has left open never stops its successor.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import msgpack  # type: ignore[import-untyped]


class Instance(NamedTuple):
    """One start of a node."""

    run_id: int = 0
    node_id: int = 0
    member: str = ""
    """Empty for a node that is not a member."""
    address: str = ""
    takeover_ms: int = 0
    """See node.takeovers."""

    def packed(self) -> bytes:
        return bytes(msgpack.packb(self))


class Verdict(IntEnum):
    """What a peer knows about the member that a node claims to be."""

    UNKNOWN = 0  # it does not reach that member
    MEMBER = 1  # it reaches this instance
    PENDING = 2  # it is connected to another instance, and checks whether that one still runs
    DUPLICATE = 3  # the other instance has answered


def instance_in(packed: bytes) -> Instance:
    """Return an empty instance for a node that names none. A later release may add fields."""
    try:
        run_id, node_id, member, address, *more = msgpack.unpackb(packed)
        return Instance(int(run_id), int(node_id), str(member), str(address), int(more[0]) if more else 0)
    except (ValueError, TypeError, OverflowError):
        return Instance()


def verdict_on(caller: Instance, reached: Instance, *, has_answered: bool) -> Verdict:
    """`reached` is at the address of the caller's member. After a swap of addresses, it is an unrelated node."""
    if caller.run_id == reached.run_id:
        return Verdict.MEMBER
    if caller.member != reached.member and caller.node_id != reached.node_id:  # a topology change renames members
        return Verdict.UNKNOWN
    return Verdict.DUPLICATE if has_answered else Verdict.PENDING


def next_verdict(last: Verdict | None, told: Verdict) -> Verdict:
    """A duplicate stays one until the peer reaches it. Otherwise it would serve whenever the member restarts."""
    return Verdict.DUPLICATE if last is Verdict.DUPLICATE and told is not Verdict.MEMBER else told


def is_duplicate(verdicts: Sequence[Verdict | None]) -> bool:
    """Judge by the last verdict of each peer. One peer with a wrong address does not outvote another peer."""
    return Verdict.MEMBER not in verdicts and verdicts.count(Verdict.DUPLICATE) > verdicts.count(Verdict.UNKNOWN)
