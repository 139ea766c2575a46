"""The requests that both sides of a partition have executed. A merge must not apply them twice."""

from array import array
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Sequence

from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    COMMAND,
    KEYS,
    KIND,
    NUMBER,
    ORIGIN,
    TIMESTAMP,
    WRITES,
    Entry,
    Operation,
    Write,
)


class SharedRequests:
    def __init__(self) -> None:
        self._requests: dict[int, array[int]] = {}  # the numbers of each origin, lowest first
        self.commands: dict[bytes, list[int]] = {}  # commands that both sides have executed, with their times
        self._highest: dict[int, int] = {}  # the request number of each origin
        self._checkpointed: list[tuple[int, range, set[bytes]]] = []  # origin, request numbers, keys

    def note(self, entry: Entry) -> None:
        """Take the next entry of the leader's log."""
        for origin, number, _, _, writes, _ in entry.operations:
            insort(self._requests.setdefault(origin, array("q")), number)
            if writes and writes[0][KIND] == CHECKPOINT:
                keys = {write[KEYS][0] for write in writes}
                for own, last in entry.origins.items():
                    self._checkpointed.append((own, range(self._highest.get(own, 0) + 1, last + 1), keys))
        for origin, number in entry.origins.items():
            self._highest[origin] = max(number, self._highest.get(origin, 0))

    def has(self, operation: Operation) -> bool:
        """Return whether the request was executed on both sides, because its coordinator sent it again."""
        numbers = self._requests.get(operation[ORIGIN], ())
        is_shared = (at := bisect_left(numbers, operation[NUMBER])) < len(numbers) and numbers[at] == operation[NUMBER]
        for write in operation[WRITES] if is_shared else ():
            self.commands.setdefault(write[COMMAND], []).append(operation[TIMESTAMP])
        return is_shared

    def has_effect(self, operation: Operation) -> bool:
        """Return whether the leader already has an operation's effect. A leader's datastore can have executed a request
        that its log is missing. It has then checkpointed those keys."""
        origin, number = operation[ORIGIN], operation[NUMBER]
        return any(
            origin == own and number in numbers and all(keys.issuperset(write[KEYS]) for write in operation[WRITES])
            for own, numbers, keys in self._checkpointed
        )

    def repeated(self, replays: Sequence[Write], timestamp: int) -> list[Write]:
        """Return the `replays` that the merge rules do not repeat, because the leader has not executed them since the
        logs diverged. `replays` are later writes that the other side has repeated on top of a late overwrite."""
        found, seen = list[Write](), Counter[bytes]()
        for write in replays:
            seen[write[COMMAND]] += 1
            if seen[write[COMMAND]] > sum(when > timestamp for when in self.commands.get(write[COMMAND], ())):
                found.append(write)
        return found
