"""What clients have asked and heard, with the times, and what in it no promise of docs/fanout.md allows.

One operation is before another if it was answered before that was asked; those that overlap may count in any order.
Each checker takes the operations on one key, all of them answered, and yields what it has against them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple


class Op(NamedTuple):
    began_s: float
    ended_s: float
    is_write: bool
    value: Any
    """What was added or written, the number that INCR gave, or what a read or a pop has found."""
    node: str = ""
    is_everywhere: bool = True
    """Of a write: its level, or a WAIT, promises it to readers at other nodes."""


History = Sequence[Op]


def reads(history: History) -> Iterator[tuple[Op, list[Any], list[Any]]]:
    """Each read, with the values of the writes that it has to know, and of those that it may."""
    writes = [op for op in history if op.is_write]
    for read in (op for op in history if not op.is_write):
        before = (op for op in writes if op.ended_s < read.began_s)
        promised = [op.value for op in before if op.is_everywhere or op.node == read.node]
        yield read, promised, [op.value for op in writes if op.began_s < read.ended_s]


def of_set(history: History) -> Iterator[str]:
    for read, promised, possible in reads(history):
        if wrong := (set(promised) - set(read.value)) | (set(read.value) - set(possible)):
            yield f"a set at {read.node} is missing or has made up {sorted(wrong)}"


def of_register(history: History) -> Iterator[str]:
    """One client writes rising numbers, through any node: reads of its own writes, and writes in their order."""
    for read, promised, possible in reads(history):
        if read.value < max(promised, default=0) or read.value not in (0, *possible):
            yield f"{read.value} was read at {read.node} after {max(promised, default=0)} was written"


def of_counter(history: History) -> Iterator[str]:
    writes = sorted((op for op in history if op.is_write), key=lambda op: op.value)
    if [op.value for op in writes] != list(range(1, len(writes) + 1)):
        yield "a number was given twice, or left out"
    for place, op in enumerate(writes):
        if any(higher.ended_s < op.began_s for higher in writes[place + 1 :]):
            yield f"{op.value} was given after a higher number"
    yield from of_register(history)


def of_queue(history: History) -> Iterator[str]:
    """It has been emptied at the end."""
    pushes = {op.value: op for op in history if op.is_write}
    pops = [op for op in history if not op.is_write]
    if Counter(op.value for op in pops if op.value is not None) != Counter(pushes.keys()):
        yield "an element was lost, doubled or made up"
        return
    for pop in pops:
        since_s = pop.began_s if pop.value is None else pushes[pop.value].began_s
        later = (op.value for op in pops if op.value is not None and op.began_s > pop.ended_s)
        if passed := [value for value in later if pushes[value].ended_s < since_s]:
            yield f"a pop at {pop.node} has found {pop.value} while {passed[0]} was waiting"


CHECKERS: dict[str, Callable[[History], Iterator[str]]] = {
    "set": of_set,
    "register": of_register,
    "counter": of_counter,
    "queue": of_queue,
}
