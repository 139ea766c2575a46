"""Which values a key of outages.py may have at the end of a run.

It must have its last acknowledged value, with these exceptions:

- No whole replica has that value after a fault. The key may then have an older one. A later write may still be on its
  way to another datacenter, which does not wait for the lost ones. So the value may also be missing just those.
- A majority of a shard was rolled back unnoticed, and only its other replicas have that value. The majority can elect
  a leader without them. The key may then have the majority's value, but only if that shard reports lost writes.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

Held = Mapping[tuple[str, int], list[Any]]
"""The values of the whole replicas, by their datacenter and the size of its majority."""


@dataclass
class Key:
    """A key that gets its next write only when every replica has the last one, so none is concurrent."""

    name: bytes
    values: list[Any]
    """All that it may have had, oldest first. None: it is missing."""
    least: int = 0
    """The oldest of those that it may have at the end."""
    is_busy: bool = False
    is_judged: bool = True
    lost: set[int] = field(default_factory=set)
    """The writes that a fault has left on no whole replica, by the index of their result."""
    rolled_back: set[str] = field(default_factory=set)
    """The datacenters that were rolled back unnoticed since its last write began."""
    outvoted: dict[str, int] = field(default_factory=dict)
    """By datacenter: `least`, if that one reports lost writes."""

    def begin_write(self, value: Any) -> None:
        self.values, self.is_busy = [*self.values, value], True
        self.lost, self.rolled_back, self.outvoted = set(), set(), {}

    def excuse(self, held: Held) -> None:
        """Allow the losses that these replicas can no longer prevent."""
        everywhere = [value for values in held.values() for value in values]
        if not self._survives(everywhere):
            self.least = 0  # a missing key does not show which deletion a replica has
            newest = max((at for at, value in enumerate(self.values) if value in everywhere), default=0)
            self.lost.update(range(newest + 1, len(self.values)))
            return
        wanted, counted, outvoted = self.values[self.least :], [], []
        for (datacenter, majority), values in held.items():
            older = [value for value in values if value not in wanted]
            is_outvoted = datacenter in self.rolled_back and len(values) > len(older) >= majority
            counted += older if is_outvoted else values
            outvoted += [datacenter] * is_outvoted
        if not self._survives(counted):
            self.outvoted |= dict.fromkeys(outvoted, self._newest(counted))

    def _survives(self, held: list[Any]) -> bool:
        if self.values[self.least] is None and held and all(value is None for value in held):
            return True
        return any(value in held for value in self.values[self.least :] if value is not None)

    def _newest(self, held: list[Any]) -> int:
        return max((at for at, value in enumerate(self.values) if value is not None and value in held), default=0)

    def allows(self, value: Any, reporting: Collection[str]) -> bool:
        """`reporting` are the datacenters in which the key's shard reports lost writes."""
        least = min([self.least, *(own for datacenter, own in self.outvoted.items() if datacenter in reporting)])
        return value in self.values[least:] or value in self._without_lost_writes()

    def _without_lost_writes(self) -> list[Any]:
        results: list[Any] = [None]
        for at in range(1, len(self.values)):
            written = [self._repeated(at, value) for value in results]
            results = written + [value for value in results if at in self.lost and value not in written]
        return results

    def _repeated(self, at: int, value: Any) -> Any:
        """Return the result of that write on another value."""
        before, after = self.values[at - 1 : at + 1]
        if isinstance(after, list):
            return [*(value or ()), after[-1]]
        is_increment = after is not None and self.name.startswith(b"n")
        return b"%d" % (int(value or 0) + int(after) - int(before or 0)) if is_increment else after
