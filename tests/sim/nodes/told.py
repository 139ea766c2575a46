"""What clients were told of their writes, and when: nobody else may read anything older for long, nor be given the same
number.

A client's own ledger knows what it may read itself. Others see a write a little later: it is on its way to their rack,
or their node has still to notice that it stood still.
"""

from bisect import bisect_right
from typing import Any, Final

from tests.kit.load.steady_ledger import Operation, sequence_of

LAG_NS: Final = 600_000_000
"""More than peer_silence_ms: so long a replica may lack a write unnoticed."""


class Told:
    """Of all clients of a run. `lag_ns`: how late others may see a write."""

    def __init__(self, lag_ns: int = LAG_NS) -> None:
        self._lag_ns = lag_ns
        self._sequences: dict[bytes, list[int]] = {}
        self._times_ns: dict[bytes, list[int]] = {}
        self._deletes: dict[bytes, int] = {}
        self._given: set[tuple[bytes, int]] = set()

    def sent(self, operation: Operation) -> None:
        """Somebody may see it from now on."""
        if operation.name == "DEL":
            self._deletes[operation.key] = operation.sequence

    def acknowledged(self, operation: Operation, now_ns: int) -> None:
        if operation.name in ("SET", "DEL"):
            self._sequences.setdefault(operation.key, []).append(operation.sequence)
            self._times_ns.setdefault(operation.key, []).append(now_ns)

    def given(self, key: bytes, number: int) -> str:
        """The reply to an INCR of a counter that several clients have; what is wrong with it, or nothing."""
        if (key, number) in self._given:
            return f"INCR {key!r} gave {number}, as it had before"
        self._given.add((key, number))
        return ""

    def keys(self) -> list[bytes]:
        return list(self._sequences)

    def least(self, key: bytes, now_ns: int) -> int:
        """The sequence of the oldest write that a read which begins now may still see."""
        count = bisect_right(self._times_ns[key], now_ns - self._lag_ns)
        return self._sequences[key][count - 1] if count else 0

    def problem(self, key: bytes, reply: Any, least: int) -> str:
        """What is wrong with the reply to a GET that began when this was the least; or nothing."""
        if reply is None:
            is_old = self._deletes.get(key, 0) < least
        else:
            is_old = sequence_of(reply) < least
        return f"GET {key!r} gave {reply!r:.20}, although write {least} was acknowledged long before" if is_old else ""
