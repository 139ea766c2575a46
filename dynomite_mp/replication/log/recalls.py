"""How a coordinator learns the reply to a write that it has given up, so that a popped job can be put back.

    write is given up --> GivenUp --claim--> Recall --RECALL request--> the leader's stored reply, or None

Invariants:
- a RECALL executes nothing. It has a higher number than its write, so that write cannot be executed after it;
- each write is claimed once. Equal commands that were given up are interchangeable.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from dynomite_mp.protocol.log.entries import unpack
from dynomite_mp.protocol.log.messages import AT_MAJORITY, RECALL, WRITE
from dynomite_mp.replication.log.stream import Pending

Recalled = Callable[[list[bytes] | None], None]
"""Gets a list with the reply, an empty list if the log has none, or None if no leader could be asked."""


class Recall(NamedTuple):
    number: int
    since: int
    place: int | None
    """Of the command in its run."""

    def request(self, deadline_ms: float, then: Recalled) -> Pending:
        def answered(answer: bytes, _after: object) -> None:
            if answer.startswith(b"-"):  # an error of the coordinator; the leader's answer is a msgpack array
                then(None)
            elif (reply := unpack(answer)[0]) is None:
                then([])
            else:
                then([reply if self.place is None else unpack(reply)[self.place]])

        return Pending(RECALL, AT_MAJORITY, 0, (self.number, self.since), deadline_ms=deadline_ms, then=answered)


class Noted(NamedTuple):
    at_ms: float
    command: bytes
    recall: Recall


class GivenUp:
    """The writes of clients that have recently got "outcome unknown"."""

    def __init__(self) -> None:
        self._recalls: dict[bytes, deque[Recall]] = {}  # by command, oldest first
        self.noted: deque[Noted] = deque()

    def note(self, pending: Pending, now_ms: float) -> None:
        if pending.kind != WRITE or pending.then is not None:
            return
        is_run = not isinstance(pending.payload, bytes)
        for place, command in enumerate(pending.payload) if is_run else [(None, pending.payload)]:
            recall = Recall(pending.number, pending.since, place)
            self._recalls.setdefault(command, deque()).append(recall)
            self.noted.append(Noted(now_ms, command, recall))

    def claim(self, command: bytes) -> Recall | None:
        recalls = self._recalls.get(command)
        return recalls.pop() if recalls else None

    def forget(self, before_ms: float) -> None:
        while self.noted and self.noted[0].at_ms < before_ms:
            _, command, recall = self.noted.popleft()
            recalls = self._recalls.get(command)
            if recalls and recalls[0] is recall:
                recalls.popleft()
            if not recalls:
                self._recalls.pop(command, None)
