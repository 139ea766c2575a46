"""Searches for an order of the operations on a group of keys that agrees with real time and with the model of Redis.

The algorithm is that of Wing and Gong with Lowe's memoization ("Testing for linearizability", 2017). A configuration is
the set of operations that have been ordered and the model's state after them. Four rules keep the search small:

- An operation that changed nothing is ordered as soon as its reply fits.
- Operations with an unknown outcome are tried only when no other way is left.
- A configuration is skipped if the same one was reached with a subset of its unknown operations.
- Unknown operations that differ only in values that nobody saw are interchangeable, so they are used in order of start.

The time is linear in the number of replies. It is exponential in the number of overlapping writes, and in the number of
distinct unknown writes, on one group. A search that exceeds its budget is reported as undecided; it never passes.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from tests.kit import redis_model
from tests.kit.operations import Operation, Outcome, Transaction, Violation, Words, key_of, shown
from tests.kit.redis_model import Entry

NOT_LINEARIZABLE = "not linearizable"
REFUSED_WRITE = "a refused write took effect"
UNDECIDED = "undecided, the search was too long"
BUDGET, DIAGNOSIS_BUDGET = 1_000_000, 20_000  # steps of the model
BUDGET_PER_REPLY = 100
UNKNOWN_COST = 3  # in replies: how much progress must justify one more unknown operation
SHOWN = 5
UNSEEN = b"<a value that nobody saw>"

State = tuple[Entry | None, ...]


class Configuration(NamedTuple):
    admitted: int  # this many operations with a reply, by start time, are ordered or pending
    pending: tuple[int, ...]  # those that may come next
    state: State
    used: int  # one bit for each unknown operation that has taken effect
    last: Operation | None
    parent: Configuration | None

    @property
    def progress(self) -> int:
        return self.admitted - len(self.pending)

    def order(self) -> Iterator[Operation]:
        """The ordered operations, the last one first."""
        at: Configuration | None = self
        while at and at.last:
            yield at.last
            at = at.parent


class Search:
    """`replies` must all be ordered. Each of `optional` may take effect once, at any time after its start."""

    def __init__(self, replies: Sequence[Operation], optional: Sequence[Operation], tolerance_s: float) -> None:
        self.replies = sorted(replies, key=lambda op: (op.start_s, op.end_s))
        self.optional = sorted(optional, key=lambda op: op.start_s)
        self.tolerance_s = tolerance_s
        keys = sorted({key_of(words) for op in (*replies, *optional) for words in op.commands})
        self.places = {key: place for place, key in enumerate(keys)}
        self.steps = 0
        self.is_exhausted = False
        self._ends = [op.end_s for op in self.replies]
        self._is_read = [all(itertools.starmap(redis_model.changed_nothing, _parts(op))) for op in self.replies]
        self._previous = _previous_of_client(self.replies)
        self._classes = _interchangeable(self.replies, self.optional)
        self._seen: dict[tuple[Any, ...], list[int]] = defaultdict(list)
        self.furthest = Configuration(*self._admit(0, ()), (None,) * len(keys), 0, None, None)

    def run(self, budget: int) -> Configuration | None:
        """The end of a valid order. Without one, `is_exhausted` says whether every order was tried."""
        stack, postponed, tie = [self.furthest], [], itertools.count()
        while self.steps < budget + BUDGET_PER_REPLY * len(self.replies):
            if stack:
                at = stack.pop()
                if not at.pending:
                    return at
                if at.progress > self.furthest.progress:
                    self.furthest = at
                if self.optional:
                    heapq.heappush(postponed, (UNKNOWN_COST * at.used.bit_count() - at.progress, next(tie), at))
                found = self._after_replies(at)
            elif postponed:
                found = list(self._after_optional(heapq.heappop(postponed)[2]))
            else:
                self.is_exhausted = True
                break
            stack.extend(filter(self._is_new, reversed(found)))
        return None

    def _admit(self, admitted: int, pending: tuple[int, ...]) -> tuple[int, tuple[int, ...]]:
        """Adds the operations that start before any pending one ends."""
        until_s = self._until_s(pending)
        while admitted < len(self.replies) and self.replies[admitted].start_s <= until_s:
            pending += (admitted,)
            until_s = min(until_s, self._ends[admitted])
            admitted += 1
        return admitted, pending

    def _until_s(self, pending: tuple[int, ...]) -> float:
        """The next operation takes effect no later than this."""
        return min(map(self._ends.__getitem__, pending), default=math.inf)

    def _is_new(self, at: Configuration) -> bool:
        earlier = self._seen[at.admitted, at.pending, at.state]
        if any(used & at.used == used for used in earlier):
            return False
        earlier.append(at.used)
        return True

    def _after_replies(self, at: Configuration) -> list[Configuration]:
        moves, until_s = [], self._until_s(at.pending)
        for index in sorted(at.pending, key=self._ends.__getitem__):
            if self._previous[index] in at.pending:
                continue
            op = self.replies[index]
            for state, replies in self.results(at.state, op, op.commands, until_s):
                if _fits(op, replies):
                    if self._is_read[index] and state == at.state:
                        return [self._moved(at, index, state)]
                    moves.append((index, state))
        return [self._moved(at, index, state) for index, state in moves]

    def _moved(self, at: Configuration, index: int, state: State) -> Configuration:
        admitted, pending = self._admit(at.admitted, tuple(other for other in at.pending if other != index))
        return Configuration(admitted, pending, state, at.used, self.replies[index], at)

    def _after_optional(self, at: Configuration) -> Iterator[Configuration]:
        until_s = self._until_s(at.pending)
        for commands, members in self._classes.items():
            index = next((index for index in members if not at.used >> index & 1), None)
            if index is not None and (op := self.optional[index]).start_s <= until_s:
                for state, _ in self.results(at.state, op, commands[1:], until_s):
                    yield Configuration(at.admitted, at.pending, state, at.used | 1 << index, op, at)

    def results(
        self, state: State, op: Operation, commands: Sequence[Words], until_s: float
    ) -> Iterator[tuple[State, list[Any]]]:
        """The next state and the replies, for each way in which the operation's keys can have expired before it."""
        places = [self.places[key_of(words)] for words in commands]
        variants = [list(state)]
        for place in set(places):
            if (entry := state[place]) and entry.earliest_s <= until_s:
                expired = [[*variant[:place], None, *variant[place + 1 :]] for variant in variants]
                variants = variants + expired if op.start_s <= entry.latest_s else expired
        latest_s = op.end_s if op.outcome is Outcome.REPLY else math.inf
        span = (op.start_s - self.tolerance_s, latest_s + self.tolerance_s)
        for entries in variants:
            self.steps += 1
            replies = []
            for place, words in zip(places, commands, strict=True):
                entries[place], reply = redis_model.execute(entries[place], words, span)
                replies.append(reply)
            yield tuple(entries), replies

    def counter_example(self) -> Iterator[str]:
        at = self.furthest
        until_s = self._until_s(at.pending)
        if at.last:
            yield f"The longest valid order has {at.progress} of {len(self.replies)} replies, and ends with:"
            yield from (f"  {op}" for op in reversed(list(itertools.islice(at.order(), SHOWN))))
        values = (f"{shown(key)} = {_shown(at.state[place])}" for key, place in self.places.items())
        yield f"The state is then: {'; '.join(values)}"
        yield "One of these must come next:"
        for index in sorted(at.pending, key=self._ends.__getitem__)[:SHOWN]:
            op = self.replies[index]
            _, replies = next(self.results(at.state, op, op.commands, until_s))
            expected = replies if isinstance(op.request, Transaction) else replies[0]
            yield f"  {op}" + ("" if _fits(op, replies) else f", but Redis would reply {shown(expected)}")
        unused = [op for n, op in enumerate(self.optional) if not at.used >> n & 1 and op.start_s <= until_s]
        if unused:
            yield f"No use of the {len(unused)} writes with an unknown outcome explains it. The last of them:"
            yield from (f"  {op}" for op in unused[-SHOWN:])


def _parts(op: Operation) -> Iterator[tuple[Words, Any]]:
    return zip(op.commands, op.reply if isinstance(op.request, Transaction) else [op.reply], strict=True)


def _fits(op: Operation, expected: list[Any]) -> bool:
    if not isinstance(op.request, Transaction):
        return redis_model.is_same_reply(op.request, expected[0], op.reply)
    return all(map(redis_model.is_same_reply, op.commands, expected, op.reply))


def _shown(entry: Entry | None) -> str:
    if entry is None:
        return "nil"
    text = shown(sorted(entry.value) if isinstance(entry.value, frozenset) else entry.value)
    return text if entry.earliest_s == math.inf else f"{text} (expires in {entry.earliest_s:.4f}..{entry.latest_s:.4f})"


def _previous_of_client(operations: Sequence[Operation]) -> list[int]:
    """A simulated client may start a request at the instant of its last reply. Its own order holds even then."""
    last: dict[int, int] = {}
    found = []
    for index, op in enumerate(operations):
        found.append(last.get(op.client, -1))
        last[op.client] = index
    return found


def _strings(value: Any) -> Iterator[bytes]:
    if isinstance(value, bytes):
        yield value
    elif isinstance(value, list | tuple):
        for part in value:
            yield from _strings(part)


def _interchangeable(replies: Sequence[Operation], optional: Sequence[Operation]) -> dict[tuple[Any, ...], list[int]]:
    """Classes of optional operations that have the same effect: (a mark, *commands) -> their indexes in order."""
    classes: dict[tuple[Any, ...], list[int]] = defaultdict(list)
    if not optional:
        return classes
    mentions = Counter(_strings([(op.commands, op.reply) for op in (*replies, *optional)]))

    def anonymous(words: Words) -> Words:
        values = redis_model.written_values(words)
        return tuple(
            UNSEEN if place in values and mentions[word] == 1 and not redis_model.INTEGER.fullmatch(word) else word
            for place, word in enumerate(words)
        )

    for index, op in enumerate(optional):
        has_deadline = any(redis_model.ttl_s(words) is not None for words in op.commands)  # it depends on the start
        classes[index if has_deadline else None, *map(anonymous, op.commands)].append(index)
    return classes


def check_group(operations: Sequence[Operation], tolerance_s: float, budget: int = BUDGET) -> Violation | None:
    """`operations` are all those on one key, or on keys that transactions join."""
    replies = [op for op in operations if op.outcome is Outcome.REPLY]
    writes = [op for op in operations if any(words[0] not in redis_model.READS for words in op.commands)]
    unknown = [op for op in writes if op.outcome is Outcome.UNKNOWN]
    search = Search(replies, unknown, tolerance_s)
    if search.run(budget):
        return None
    key, lines = next(iter(search.places)), list(search.counter_example())
    if not search.is_exhausted:
        return Violation(UNDECIDED, key, tuple(lines))
    refused = [op for op in writes if op.outcome is Outcome.REFUSED]
    if refused and (end := Search(replies, unknown + refused, tolerance_s).run(DIAGNOSIS_BUDGET)):
        applied = [op for op in end.order() if op.outcome is Outcome.REFUSED][::-1]
        lines.append(f"The history is valid if {len(applied)} of its refused writes took effect:")
        return Violation(REFUSED_WRITE, key, (*lines, *(f"  {op}" for op in applied[:SHOWN])))
    return Violation(NOT_LINEARIZABLE, key, tuple(lines))
