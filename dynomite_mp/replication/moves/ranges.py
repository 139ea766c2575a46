"""Sets of tokens, as sorted and disjoint pairs of a first and a last token."""

from collections.abc import Iterable
from typing import Final

from dynomite_mp.membership.topology import LARGEST_TOKEN

Range = tuple[int, int]
FIRST, LAST = range(2)
Ranges = tuple[Range, ...]
EVERYTHING: Final = ((0, LARGEST_TOKEN),)


def union(*sets: Iterable[Range]) -> Ranges:
    found: list[Range] = []
    for first, last in sorted(one for ranges in sets for one in ranges):
        if found and first <= found[-1][LAST] + 1:
            found[-1] = found[-1][FIRST], max(last, found[-1][LAST])
        else:
            found.append((first, last))
    return tuple(found)


def common(one: Ranges, other: Ranges) -> Ranges:
    pairs = ((max(first, start), min(last, end)) for first, last in one for start, end in other)
    return union(pair for pair in pairs if pair[FIRST] <= pair[LAST])


def without(ranges: Ranges, removed: Ranges) -> Ranges:
    found = []
    for first, last in ranges:
        at = first
        for start, end in common(((first, last),), removed):
            found.append((at, start - 1))
            at = end + 1
        found.append((at, last))
    return tuple(pair for pair in found if pair[FIRST] <= pair[LAST])


def width(ranges: Iterable[Range]) -> int:
    return sum(last + 1 - first for first, last in ranges)
