"""How replicas are compared and which of them is stale: a hash tree over tokens, a judgement a key.

    key, digest of its value --HashTree.add--> leaf of its token, summed up to one root
    two trees --Descent--> the leaves that differ --> the keys of these leaves --judge--> the stale replicas

What it is not: it reads no datastore and asks no node (repair/comparison.py), it makes no digest of a value
(datastore/dialect.py), and it repairs nothing.

When a key expires is no part of its value's digest: expiries are compared with a tolerance, and go into the tree
rounded, so that two replicas which differ by less may share a leaf that differs, but the keys in it are then found
equal.

Invariants: equal contents have equal trees, whatever the order in which they were added; a tree of other contents has a
different leaf for each differing key, but for one chance in 2^64; of a key that stood still, a replica that holds what
the winner holds is never stale.
"""

import hashlib
import struct
from bisect import bisect_right
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dynomite_mp.membership.continuum import Continuum
from dynomite_mp.replication.moves.ranges import LAST

ABSENT: Final = 0
"""The digest of a key that does not exist; no value has it."""
NEVER_MS: Final = -1
EVICTED_MS: Final = -2
"""Instead of the expiry of an absent key, where the datastore makes room for others: nobody need have deleted it."""
TTL_TOLERANCE_MS: Final = 1500
FANOUT_BITS: Final = 4
FANOUT: Final = 1 << FANOUT_BITS
LEVELS: Final = 4
"""Levels below the root: 16, 256, 4,096 and 65,536 nodes."""
LEAVES: Final = FANOUT**LEVELS
_TOKEN_BITS: Final = 32
_LEAF_SHIFT: Final = _TOKEN_BITS - LEVELS * FANOUT_BITS
_MASK: Final = 2**64 - 1


# ---- token ranges ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class TokenRanges:
    """A set of tokens: pairs (first, last), both included, sorted, not overlapping, never wrapping around zero."""

    pairs: tuple[tuple[int, int], ...]

    @classmethod
    def owned(cls, circle: Continuum, place: int) -> "TokenRanges":
        """Return the token ranges that a rack's node owns."""
        pairs: list[tuple[int, int]] = []
        for after, upto in circle.ranges_of(place):
            if after < upto:
                pairs.append((after + 1, upto))
            else:
                pairs.append((0, upto))
                if after < 2**_TOKEN_BITS - 1:
                    pairs.append((after + 1, 2**_TOKEN_BITS - 1))
        return cls(tuple(sorted(pairs)))

    @classmethod
    def plain(cls, pairs: Iterable[Sequence[int]]) -> "TokenRanges":
        """Build token ranges from `pairs` as a message has them."""
        return cls(tuple(sorted((int(first), int(last)) for first, last in pairs)))

    def __and__(self, other: "TokenRanges") -> "TokenRanges":
        found = [
            (max(first, low), min(last, high))
            for first, last in self.pairs
            for low, high in other.pairs
            if max(first, low) <= min(last, high)
        ]
        return TokenRanges(tuple(sorted(found)))

    def __contains__(self, token: int) -> bool:
        at = bisect_right(self.pairs, (token, 2**_TOKEN_BITS)) - 1
        return at >= 0 and token <= self.pairs[at][LAST]

    def __bool__(self) -> bool:
        return bool(self.pairs)


# ---- the tree --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class KeyState:
    """What one replica has of a key."""

    digest: int = ABSENT
    expires_ms: int = NEVER_MS

    def equals(self, other: "KeyState") -> bool:
        """Return whether a client sees the same, now and as time goes on."""
        if self.digest != other.digest:
            return False
        if self.expires_ms < 0 or other.expires_ms < 0:
            return (self.expires_ms < 0) == (other.expires_ms < 0)
        return abs(self.expires_ms - other.expires_ms) <= TTL_TOLERANCE_MS


def are_equal(replicas: Iterable[KeyState]) -> bool:
    """Return whether a client sees the same at all of them, but for what a datastore has evicted."""
    first, *others = [state for state in replicas if state.expires_ms != EVICTED_MS] or (KeyState(),)
    return all(first.equals(other) for other in others)


class HashTree:
    """Sums of key digests by token: a leaf for each of 65,536 equal parts of the circle, 16 children a node above."""

    def __init__(self) -> None:
        self._leaves = [0] * LEAVES
        self._levels: list[list[int]] = []
        self.keys = 0

    def add(self, token: int, key: bytes, state: KeyState) -> None:
        expiry = state.expires_ms // TTL_TOLERANCE_MS if state.expires_ms >= 0 else NEVER_MS
        packed = struct.pack("<Qq", state.digest, expiry)
        entry = hashlib.blake2b(key, digest_size=8, key=packed).digest()
        at = leaf_of(token)
        self._leaves[at] = (self._leaves[at] + int.from_bytes(entry, "little")) & _MASK
        self._levels.clear()
        self.keys += 1

    def level(self, number: int) -> list[int]:
        """Return the nodes of a level: 0 is the root alone, LEVELS the leaves."""
        if not self._levels:
            self._levels = [self._leaves]
            while len(self._levels[0]) > 1:
                self._levels.insert(0, list(_parents(self._levels[0])))
        return self._levels[number]

    @property
    def root(self) -> int:
        return self.level(0)[0]

    def children(self, level: int, places: Sequence[int]) -> list[int]:
        """Return the nodes below those of a level, in their order; of [root] with LEVELS == 0 nothing."""
        below = self.level(level + 1)
        return [node for place in places for node in below[place * FANOUT : (place + 1) * FANOUT]]


def leaf_of(token: int) -> int:
    return token >> _LEAF_SHIFT


def _parents(nodes: Sequence[int]) -> Iterator[int]:
    for start in range(0, len(nodes), FANOUT):
        packed = struct.pack(f"<{FANOUT}Q", *nodes[start : start + FANOUT])
        yield int.from_bytes(hashlib.blake2b(packed, digest_size=8).digest(), "little")


class Descent:
    """The way from the root of our tree to the leaves that differ from those of another, level by level.

    while not descent.is_done:
        descent.take(other.children(descent.level, descent.places))
    """

    def __init__(self, tree: HashTree, other_root: int) -> None:
        self._tree = tree
        self.level = 0
        self.places: list[int] = [] if tree.root == other_root else [0]

    @property
    def is_done(self) -> bool:
        return not self.places or self.level == LEVELS

    @property
    def leaves(self) -> list[int]:
        """The differing leaves, once it is done."""
        return self.places if self.level == LEVELS else []

    def take(self, theirs: Sequence[int]) -> None:
        """Compare the other tree's children of `places` with this tree's."""
        ours = self._tree.children(self.level, self.places)
        if len(theirs) != len(ours):
            raise ValueError(f"{len(theirs)} nodes of a tree where {len(ours)} were asked for")
        numbers = [place * FANOUT + child for place in self.places for child in range(FANOUT)]
        self.places = [number for number, own, other in zip(numbers, ours, theirs, strict=True) if own != other]
        self.level += 1


# ---- the judgement ---------------------------------------------------------------------------------------------------


def judge(replicas: Mapping[str, KeyState], known_stale: Container[str] = ()) -> tuple[str, ...]:
    """Return the replicas that differ from most others. In a tie, a value wins over no value, and then the first.

    A replica that has evicted the key neither votes nor is stale. Replicas that are known to have missed writes
    (`known_stale`) have no vote, unless that holds for all of them.
    """
    kept = {name: state for name, state in replicas.items() if state.expires_ms != EVICTED_MS}
    voters = [state for name, state in kept.items() if name not in known_stale]
    if not voters:  # any of them may have lost the key
        voters = [state for state in kept.values() if state.digest != ABSENT]
    winner = max(voters, key=lambda state: (_agreeing(state, voters), state.digest != ABSENT), default=KeyState())
    return tuple(name for name, state in kept.items() if not state.equals(winner))


def _agreeing(state: KeyState, others: Iterable[KeyState]) -> int:
    return sum(state.equals(other) for other in others)


def differing_keys(ours: Mapping[bytes, KeyState], theirs: Mapping[bytes, KeyState]) -> list[bytes]:
    """Return keys of which two replicas show a client something different; a key that one is missing is absent
    there."""
    absent = KeyState()
    return sorted(
        key for key in ours.keys() | theirs.keys() if not ours.get(key, absent).equals(theirs.get(key, absent))
    )
