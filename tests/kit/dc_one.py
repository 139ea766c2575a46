"""Checks the promises of DC_ONE on one key. Each rule reports only what no valid execution can explain.

The rules need what the workloads provide: every written value is unique, and increments are positive. A transaction
counts as its single commands. The rules for counters and queues apply to keys that are never overwritten or expired.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from tests.kit import redis_model
from tests.kit.linearizability import REFUSED_WRITE
from tests.kit.operations import Conditions, Error, Operation, Outcome, Transaction, Violation, Words, key_of, shown

OWN_WRITE = "a client did not read its own write"
GIVEN_TWICE = "a job or counter value was given twice"
TWO_HOLDERS = "a lock had two holders"
LOST_WRITE = "an acknowledged write was lost"
APPLIED_TWICE = "a write was applied twice"
NEVER_WRITTEN = "a value was never written"
INCREMENTS = frozenset({b"INCR", b"INCRBY"})
LIST_COMMANDS = frozenset({b"LPUSH", b"RPOP", b"LRANGE", b"LLEN"})
SHOWN = 3


class Step(NamedTuple):
    """One command of an operation."""

    op: Operation
    words: Words
    reply: Any
    stay: tuple[int, int]  # the client, and how often it has moved to another node

    @property
    def name(self) -> bytes:
        return self.words[0]

    @property
    def is_answered(self) -> bool:
        return self.op.outcome is Outcome.REPLY and not isinstance(self.reply, Error)

    @property
    def is_acknowledged(self) -> bool:
        """It wrote for certain."""
        return self.is_answered and not redis_model.changed_nothing(self.words, self.reply)

    @property
    def may_have_written(self) -> bool:
        return self.is_acknowledged or (self.op.outcome is Outcome.UNKNOWN and self.name not in redis_model.READS)


Finding = tuple[str, str, Sequence[Step]]  # kind, explanation, evidence


def steps_by_key(history: Iterable[Operation]) -> dict[bytes, list[Step]]:
    """In order of start."""
    found: dict[bytes, list[Step]] = defaultdict(list)
    places: dict[int, tuple[str, int]] = {}
    for op in sorted(history, key=lambda op: op.start_s):
        node, moves = places.get(op.client, (op.node, 0))
        moves += node != op.node
        places[op.client] = op.node, moves
        has_parts = isinstance(op.request, Transaction) and op.outcome is Outcome.REPLY
        for words, reply in zip(op.commands, op.reply if has_parts else itertools.repeat(op.reply), strict=False):
            found[key_of(words)].append(Step(op, words, reply, (op.client, moves)))
    return found


def check_key(key: bytes, steps: Sequence[Step], conditions: Conditions) -> Violation | None:
    """The first broken promise."""
    names = {step.name for step in steps}
    rules: list[Callable[[Sequence[Step], Conditions], Iterator[Finding]]]
    if names & INCREMENTS:
        rules = [_counter, _given_once] if names <= INCREMENTS | {b"GET"} else []
    elif names & LIST_COMMANDS:
        rules = [_origins, _given_once, _own_jobs, _final_queue] if names <= LIST_COMMANDS else [_origins]
    else:
        rules = [_origins, _own_values, _one_holder]
    for rule in rules:
        for kind, explanation, evidence in rule(steps, conditions):
            return Violation(kind, key, (explanation, *(f"  {step.op}" for step in evidence)))
    return None


def _in_minority(step: Step, conditions: Conditions) -> bool:
    return any(period.concerns(step.op) for period in conditions.partitions)


def _in_partition(start_s: float, end_s: float, conditions: Conditions) -> bool:
    return any(period.overlaps(start_s, end_s) for period in conditions.partitions)


def _written(step: Step) -> list[bytes]:
    return [step.words[place] for place in redis_model.written_values(step.words)]


def _seen(step: Step) -> list[bytes]:
    """The stored values in its reply."""
    if not step.is_answered or step.reply is None:
        return []
    if step.name in (b"GET", b"GETSET", b"HGET", b"RPOP"):
        return [step.reply]
    return step.reply[1::2] if step.name == b"HGETALL" else step.reply if step.name == b"LRANGE" else []


def _origins(steps: Sequence[Step], _conditions: Conditions) -> Iterator[Finding]:
    """Every value that was read comes from a write that was not refused."""
    writers = {value: step for step in steps for value in _written(step)}
    for step in steps:
        for value in _seen(step):
            writer = writers.get(value)
            if writer and writer.op.outcome is Outcome.REFUSED:
                yield REFUSED_WRITE, f"{shown(value)} was refused and then read:", [writer, step]
            elif not writer or not writer.may_have_written or writer.op.start_s > step.op.end_s:
                yield NEVER_WRITTEN, f"No write had stored {shown(value)}:", [writer, step] if writer else [step]


def _given_once(steps: Sequence[Step], conditions: Conditions) -> Iterator[Finding]:
    """The minority side of a partition may give a job or number again, but not to the client that has it."""
    takers: dict[Any, list[Step]] = defaultdict(list)
    for step in steps:
        if step.is_acknowledged and (step.name == b"RPOP" or step.name in INCREMENTS):
            for other in takers[step.reply]:
                if other.stay == step.stay or not (_in_minority(step, conditions) or _in_minority(other, conditions)):
                    yield GIVEN_TWICE, f"Both got {shown(step.reply)}:", [other, step]
            takers[step.reply].append(step)


# ---- registers, hashes and locks -------------------------------------------------------------------------------------


def _stored_fields(step: Step) -> dict[bytes | None, bytes | None]:
    """What a write stores by field. The field None is the whole key, and the value None is a deletion."""
    if step.name == b"HSET":
        return dict(redis_model.pairs(step.words[2:]))
    if step.name == b"HDEL":
        return dict.fromkeys(step.words[2:])
    if step.name in (b"DEL", b"EVAL"):
        return {None: None}
    return {None: step.words[2]} if step.name in (b"SET", b"GETSET") else {}


def _read_fields(step: Step, fields: Iterable[bytes | None]) -> dict[bytes | None, bytes | None]:
    if step.name == b"HGETALL":
        return {**dict.fromkeys(fields), **redis_model.pairs(step.reply)}
    if step.name == b"HGET":
        return {step.words[2]: step.reply}
    return {None: step.reply} if step.name in (b"GET", b"GETSET") else {}


def _is_promised(write: Step, conditions: Conditions) -> bool:
    """False if the contract lets the write vanish: with a crashed rack, or because the other side created the key."""
    if not write.is_acknowledged:
        return False
    if write.name == b"EVAL" or (write.name == b"SET" and b"NX" in write.words[3:]):
        return not _in_partition(write.op.start_s, write.op.end_s, conditions)
    return write.name not in (b"SET", b"DEL") or not any(period.concerns(write.op) for period in conditions.crashes)


def _own_values(steps: Sequence[Step], conditions: Conditions) -> Iterator[Finding]:
    """A read returns the client's own last write, or a write that can be newer."""
    sources: dict[tuple[bytes | None, bytes | None], list[Step]] = defaultdict(list)
    expires_s = math.inf
    for step in steps:
        # A DEL that found nothing in its own rack still deletes the key in the others.
        if step.may_have_written or (step.is_answered and step.name == b"DEL"):
            for field_and_value in _stored_fields(step).items():
                sources[field_and_value].append(step)
            if (seconds := redis_model.ttl_s(step.words)) is not None:
                expires_s = min(expires_s, step.op.start_s + seconds - conditions.clock_tolerance_s)

    def can_be_newer(other: Step, write: Step, read: Step) -> bool:
        if other.op.start_s > read.op.end_s:
            return False
        if other.stay == write.stay and other.is_answered:
            return other.op.start_s >= write.op.start_s
        return other.op.latest_s + conditions.clock_tolerance_s >= write.op.start_s

    own: dict[tuple[int, int], dict[bytes | None, Step]] = defaultdict(dict)
    for step in steps:
        last = own[step.stay]
        for field, value in _read_fields(step, last).items() if step.is_answered else ():
            if field in last and not (value is None and expires_s <= step.op.end_s):
                others = itertools.chain(sources[field, value], sources[None, None] if value is None else ())
                if not any(can_be_newer(other, last[field], step) for other in others):
                    older = sources[field, value][:1] if value is not None else []
                    yield OWN_WRITE, "The read returned an older value:", [*older, last[field], step]
        if _is_promised(step, conditions):
            last.update(dict.fromkeys(_stored_fields(step), step))


def _one_holder(steps: Sequence[Step], conditions: Conditions) -> Iterator[Finding]:
    """A client holds a lock from the reply to SET NX until it sends the release, or until the lock can expire."""
    writes = [step for step in steps if step.name not in redis_model.READS]
    if not all(step.name == b"EVAL" or (step.name == b"SET" and b"NX" in step.words[3:]) for step in writes):
        return
    released_s = {
        step.words[4]: step.op.start_s for step in reversed(writes) if step.name == b"EVAL" and step.may_have_written
    }
    holder, held_until_s = None, -math.inf
    for step in sorted((s for s in writes if s.name == b"SET" and s.is_acknowledged), key=lambda s: s.op.end_s):
        seconds = redis_model.ttl_s(step.words)
        expires_s = math.inf if seconds is None else step.op.start_s + seconds - conditions.clock_tolerance_s
        until_s = min(expires_s, released_s.get(step.words[2], math.inf))
        if holder and step.op.end_s < held_until_s:
            start_s = min(holder.op.start_s, step.op.start_s)
            if not _in_partition(start_s, step.op.end_s, conditions):
                yield TWO_HOLDERS, "The first holder had not released the lock, and it had not expired:", [holder, step]
        if until_s > held_until_s or (holder and _in_partition(holder.op.start_s, step.op.end_s, conditions)):
            holder, held_until_s = step, until_s


# ---- counters and queues ---------------------------------------------------------------------------------------------


def _counter(steps: Sequence[Step], conditions: Conditions) -> Iterator[Finding]:
    """A value includes the client's own increments and no refused ones. At the end it has all acknowledged ones."""
    increments = [step for step in steps if step.name in INCREMENTS]
    possible = [step for step in increments if step.may_have_written]
    starts = [step.op.start_s for step in possible]
    totals = [0, *itertools.accumulate(redis_model.amount(step.words) for step in possible)]
    acknowledged = sum(redis_model.amount(step.words) for step in increments if step.is_acknowledged)
    own: dict[tuple[int, int], Step] = {}
    for step in (step for step in steps if step.is_answered):
        value, most = int(step.reply or 0), totals[bisect.bisect_right(starts, step.op.end_s)]
        if value > most:
            refused = [s for s in increments if s.op.outcome is Outcome.REFUSED and s.op.start_s <= step.op.end_s]
            explains = value <= most + sum(redis_model.amount(s.words) for s in refused)
            text = f"The increments that were not refused add up to {most}:"
            yield REFUSED_WRITE if explains else APPLIED_TWICE, text, [*refused[-SHOWN:], step]
        if step.op.start_s >= conditions.settled_s and value < acknowledged:
            yield LOST_WRITE, f"The acknowledged increments add up to {acknowledged}:", [step]
        added = redis_model.amount(step.words) if step.name in INCREMENTS else 0
        if step.stay in own and value - added < own[step.stay].reply:
            yield OWN_WRITE, "The counter went back:", [own[step.stay], step]
        if added:
            own[step.stay] = step


def _is_whole_list(step: Step) -> bool:
    return step.is_answered and step.name == b"LRANGE" and step.words[2:] == (b"0", b"-1")


def _missing(pushes: Iterable[Step], read: Step, steps: Sequence[Step]) -> list[Step]:
    """Pushes whose jobs the read is missing, if they are more than the pops with an unknown outcome can have taken."""
    pops = [step for step in steps if step.name == b"RPOP" and step.op.start_s <= read.op.end_s]
    known = {*_seen(read), *(job for pop in pops for job in _seen(pop))}
    missing = [push for push in pushes for job in _written(push) if job not in known]
    return missing if len(missing) > sum(pop.op.outcome is Outcome.UNKNOWN for pop in pops) else []


def _own_jobs(steps: Sequence[Step], _conditions: Conditions) -> Iterator[Finding]:
    """A client sees the jobs that it pushed until somebody pops them, and never those that it popped."""
    pushes: dict[tuple[int, int], list[Step]] = defaultdict(list)
    popped: dict[tuple[tuple[int, int], bytes], Step] = {}
    for step in steps:
        if step.is_acknowledged and step.name == b"LPUSH":
            pushes[step.stay].append(step)
        elif step.is_acknowledged:
            popped[step.stay, step.reply] = step
        elif _is_whole_list(step) or (step.is_answered and step.name == b"RPOP"):
            if missing := _missing(pushes[step.stay], step, steps):
                yield OWN_WRITE, "Nobody had popped the job:", [*missing[:SHOWN], step]
            for job in _seen(step):
                if (step.stay, job) in popped:
                    yield OWN_WRITE, "The client had popped the job:", [popped[step.stay, job], step]


def _final_queue(steps: Sequence[Step], conditions: Conditions) -> Iterator[Finding]:
    """At the end, each acknowledged job was popped or is in the list once."""
    pushes = [step for step in steps if step.name == b"LPUSH" and step.is_acknowledged]
    pops = {step.reply: step for step in steps if step.name == b"RPOP" and step.is_acknowledged}
    for read in filter(_is_whole_list, steps):
        if len(set(read.reply)) < len(read.reply):
            yield APPLIED_TWICE, "A job is in the list twice:", [read]
        if read.op.start_s < conditions.settled_s:
            continue
        if missing := _missing(pushes, read, steps):
            refused = [step for step in steps if step.name == b"RPOP" and step.op.outcome is Outcome.REFUSED]
            text = f"{len(missing)} jobs are gone that no client received; {len(refused)} pops were refused:"
            yield LOST_WRITE, text, [*missing[:SHOWN], *refused[:SHOWN], read]
        for job in read.reply:
            if job in pops:
                yield LOST_WRITE, "A job that was popped is still in the list:", [pops[job], read]
