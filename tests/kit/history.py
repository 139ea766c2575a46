"""Checks a history of operations against the replication contract. It has no clock and no socket.

    history = [Operation(client, node, (b"SET", b"k", b"v"), "DC_QUORUM", 0.0, 0.1, Outcome.REPLY, b"OK"), ...]
    for violation in check(history, Conditions(clock_tolerance_s=0.25)):
        print(violation)

Keys start out absent. Keys that a transaction joins form one group, and every other key is a group of its own.
If a group is written only at quorum levels, its operations at these levels must be linearizable (linearizability.py).
If a group has operations at DC_ONE, it must keep the promises of that level (dc_one.py).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from tests.kit import dc_one, linearizability, redis_model
from tests.kit.operations import QUORUM_LEVELS, Conditions, Operation, Violation, key_of

EXACT_CLOCKS_NO_FAULTS = Conditions()


def check(history: Sequence[Operation], conditions: Conditions = EXACT_CLOCKS_NO_FAULTS) -> list[Violation]:
    """At most one violation for each group and level. An empty list means that the history keeps the contract."""
    for op in history:
        if op.end_s < op.start_s or not op.commands or not all(map(redis_model.is_modelled, op.commands)):
            raise ValueError(f"cannot check {op}: it ends before it starts, or redis_model.py is missing its command")
    found: list[Violation | None] = []
    steps = dc_one.steps_by_key(history) if any(op.level not in QUORUM_LEVELS for op in history) else {}
    for group in groups(history):
        weak = [op for op in group if op.level not in QUORUM_LEVELS]
        if all(words[0] in redis_model.READS for op in weak for words in op.commands):
            strong = [op for op in group if op.level in QUORUM_LEVELS]
            found.append(linearizability.check_group(strong, conditions.clock_tolerance_s))
        if weak:
            keys = sorted({key_of(words) for op in group for words in op.commands})
            found.append(next(filter(None, (dc_one.check_key(key, steps[key], conditions) for key in keys)), None))
    return [violation for violation in found if violation]


def groups(history: Sequence[Operation]) -> list[list[Operation]]:
    """The operations of each group of keys, found by union-find."""
    parents: dict[bytes, bytes] = {}

    def root(key: bytes) -> bytes:
        while (parent := parents.get(key, key)) != key:
            parents[key] = parents.get(parent, parent)
            key = parent
        return key

    for op in history:
        first, *others = op.commands
        for words in others:
            parents[root(key_of(words))] = root(key_of(first))
    found = defaultdict(list)
    for op in history:
        found[root(key_of(op.commands[0]))].append(op)
    return list(found.values())
