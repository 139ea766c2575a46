"""The requests that both sides of a partition have executed. A merge must not apply them twice.

The client has the reply of the later execution. If that is the other side's, it may have writes that the leader's does
not have, for example because the leader's datastore was full. Those are merged, or set aside if the leader's execution
has written their keys in another way.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence

from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    CHECKPOINT,
    COMMAND,
    DEADLINE,
    EXPECT,
    KEYS,
    KIND,
    NUMBER,
    ORIGIN,
    REPLY,
    SOURCE,
    TIMESTAMP,
    WRITES,
    Entry,
    Operation,
    Write,
    entry_of,
)
from dynomite_mp.replication.log.entry_log import BLIND_REPLY, EntryLog


class SharedRequests:
    def __init__(self, log: EntryLog) -> None:
        self._log = log
        self._requests: dict[int, array[int]] = {}  # the numbers of each origin, lowest first
        self._seqs: dict[int, array[int]] = {}  # the entry of each of those
        self.commands: dict[bytes, list[int]] = {}  # commands that both sides have executed, with their times
        self._highest: dict[int, int] = {}  # the request number of each origin
        self._checkpointed: list[tuple[int, range, set[bytes]]] = []  # origin, request numbers, keys

    def note(self, entry: Entry) -> None:
        """Take the next entry of the leader's log."""
        for origin, number, _, _, writes, _ in entry.operations:
            numbers = self._requests.setdefault(origin, array("q"))
            self._seqs.setdefault(origin, array("q")).insert(at := bisect_right(numbers, number), entry.seq)
            numbers.insert(at, number)
            if writes and writes[0][KIND] == CHECKPOINT:
                keys = {write[KEYS][0] for write in writes}
                for own, last in entry.origins.items():
                    self._checkpointed.append((own, range(self._highest.get(own, 0) + 1, last + 1), keys))
        for origin, number in entry.origins.items():
            self._highest[origin] = max(number, self._highest.get(origin, 0))

    def unshared(self, operations: Sequence[Operation]) -> tuple[list[Operation], list[Write]]:
        """Return what is left to merge of these operations, and the writes to set aside."""
        found, differing = list[Operation](), list[Write]()
        for operation in operations:
            origin, number, timestamp, reply, writes, source = operation
            numbers = self._requests.get(origin, ())
            first, end = bisect_left(numbers, number), bisect_right(numbers, number)
            if first == end:
                found.append(operation)
                continue
            own = self._earlier_writes(operation, self._seqs[origin][first]) if end == first + 1 else writes
            keys = {key for write in own if write[KIND] != EXPECT for key in write[KEYS]}
            commands = {write[COMMAND] for write in own}
            new = [one for one in writes if one[KEYS] and keys.isdisjoint(one[KEYS]) and one[COMMAND] not in commands]
            found += [(origin, number, timestamp, reply, new, source)] if new else []
            for write in (one for one in writes if one not in new):
                self.commands.setdefault(write[COMMAND], []).append(timestamp)
                is_equal = write[COMMAND] in commands or write[DEADLINE] > 0  # each side has used its own clock
                if write[KEYS] and write[COMMAND] and write[KIND] != EXPECT and not is_equal:
                    differing.append(write)
        return found, differing

    def _earlier_writes(self, theirs: Operation, seq: int) -> Sequence[Write]:
        """Return the writes of the leader's execution, if a client's request has caused it before the other side's.
        Otherwise it stands for all writes of the other side's."""
        for own in (one for packed in self._log.read(seq, 0) for one in entry_of(packed).operations):
            is_same = (own[ORIGIN], own[NUMBER]) == (theirs[ORIGIN], theirs[NUMBER])
            if is_same and own[SOURCE] <= AT_ONE and own[REPLY] != BLIND_REPLY and own[TIMESTAMP] < theirs[TIMESTAMP]:
                return own[WRITES]
        return theirs[WRITES]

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
