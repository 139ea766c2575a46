"""The requests of one origin to a shard's leader: numbered, sent in order, and sent again until they are answered.

A leader executes an origin's requests in the order of their numbers, and its log says how far it got. So a request
can be sent to one leader after another, and is still executed once.

A request may be large, or slow to execute. So the same leader gets it again only after saying that it does not have it.
"""

import math
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from dynomite_mp.protocol.log.entries import RESET
from dynomite_mp.protocol.log.messages import Held, Inquiry, Replies, Requests
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.log.bulk import LARGE_REPLIES, REPLIES, channel_of
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.peers import REMOTE_SILENCES

REQUESTS_AT_ONCE: Final = 1024
INQUIRIES: Final = 10  # at least, within a timeout
REPLY_NUMBER: Final = 0  # a field of each of Replies.replies


class Pending:
    """A request until it is answered. Most of its fields are those of a Request."""

    def __init__(
        self, kind: int, level: int, protocol: int, payload: Any, askers: list[Any] | None = None,
        deadline_ms: float = math.inf, size_bytes: int = 0, since: int = 0, timestamp: int = 0, number: int = 0,
        then: Callable[[bytes, Sequence[int]], None] | None = None,
    ) -> None:  # fmt: skip
        self.kind, self.level, self.protocol, self.payload = kind, level, protocol, payload
        self.deadline_ms, self.size_bytes, self.since, self.timestamp = deadline_ms, size_bytes, since, timestamp
        self.askers = [] if askers is None else askers
        """Who waits for its reply. With several, it is a run of commands or of blind overwrites."""
        self.number = number
        """Given when it is first sent, unless it has one."""
        self.then = then
        """Gets the reply and Replies.after, in place of the askers."""
        self.barrier = 0
        """The serial number of the last blind overwrite that its node had acknowledged when it came."""
        self.seen: tuple[int, ...] | None = None
        """Of blind overwrites: the machine's boot and monotonic clock, the log's id, and the highest epoch and entry
        that their coordinator had seen."""
        self.interruptions = 0
        """How many datastores have failed while they executed it."""

    def request(self) -> Request:
        return Request(self.number, self.kind, self.level, self.protocol, self.payload, self.since, self.timestamp)


class Stream:
    """`done(pending, reply)` is called once for each request that is answered; None: the reply is no longer known."""

    def __init__(
        self,
        env: Environment,
        shard: str,
        origin: int,
        done: Callable[[Pending, bytes | None], None],
        patience_ms: float = 0.0,
    ) -> None:
        self._env = env
        self._shard = shard
        self._done = done
        self.origin = origin
        self.unsent: deque[Pending] = deque()
        self.sent: dict[int, Pending] = {}  # by number, lowest first
        self.leader = ""
        self.term = 0
        self.last_number = 0
        self._previous = 0
        self.is_due = False  # everything in `sent` is to be sent again, except what is in `_held`
        self._held: Collection[int] = ()
        self._through = 0  # the highest number that was sent
        self._is_inquiring = False
        self._stuck: tuple[str, Sequence[int]] = "", ()  # see Held, with the leader that has said so
        self._resend_ms = self._inquire_ms = 0.0
        self._patience_ms = 0.0
        self._first_patience_ms = patience_ms or env.limits.silence_ms / 2

    def __len__(self) -> int:
        return len(self.unsent) + len(self.sent)

    def _inquiry_ms(self) -> float:
        return min(self._first_patience_ms, self._env.limits.timeout_ms / INQUIRIES)

    def set_leader(self, leader: str, term: int) -> None:
        if (leader, term) != (self.leader, self.term):
            self.leader, self.term, self.is_due = leader, term, True
            self._held = ()
            self._note_progress()

    def stuck_elsewhere(self, leader: str) -> list[Pending]:
        """Return the requests that may have hung the datastore of an earlier leader, and could hang this one's too."""
        holder, numbers = self._stuck
        return [self.sent[one] for one in numbers if one in self.sent] if leader not in ("", holder) else []

    def suspects(self, message: Held) -> list[Pending]:
        """Return the requests that may have crashed a datastore: slow ones at the first time, and any at the second."""
        interrupted = [self.sent[number] for number in message.interrupted if number in self.sent]
        for pending in interrupted:
            pending.interruptions += 1
        return [one for one in interrupted if one.number in message.stuck or one.interruptions > 1]

    def take(self, pending: Pending) -> None:
        """Take a request out of `unsent`, or one that was never there, into the numbered sequence."""
        self.last_number = pending.number = pending.number or self.last_number + 1
        self.sent[pending.number] = pending

    def send(self, fresh: list[Pending]) -> None:
        """Send the `fresh` requests, and before them those that are due again."""
        if not self.leader or not (fresh or self.is_due):
            return
        if self.is_due:
            fresh = [pending for number, pending in self.sent.items() if number not in self._held]
            self._previous, self.is_due, self._held = 0 if fresh else self._previous, False, ()
        elif len(fresh) == len(self.sent):
            self._previous = 0
            self._note_progress()
        for at in range(0, len(fresh), REQUESTS_AT_ONCE):
            requests = [pending.request() for pending in fresh[at : at + REQUESTS_AT_ONCE]]
            self._env.send(self.leader, self._shard, Requests(self.term, self.origin, self._previous, requests))
            self._previous = requests[-1].number
            self._through = max(self._through, self._previous)

    def on_replies(self, message: Replies) -> None:
        """Handle the leader's replies. Replies that overtake the oldest request's reply do not postpone the inquiry
        about it, or its repetition. Otherwise a lost reply would be missing for as long as the load lasts."""
        if not message.replies or message.replies[0][REPLY_NUMBER] == next(iter(self.sent), 0):
            self._note_progress()
        for number, reply in message.replies:
            if (pending := self.sent.pop(number, None)) is not None:
                self._done(pending, reply)

    def on_held(self, message: Held) -> None:
        self._is_inquiring, self._stuck = False, (self.leader, message.stuck)
        for number, pending in self.sent.items():
            if number in message.idle_ms:
                self._extend(pending, self._env.now_ms - message.idle_ms[number])
            elif number <= message.through and not self.is_due:
                self.is_due, self._held = True, message.idle_ms

    def _extend(self, pending: Pending, progress_ms: float) -> None:
        """Extend a request's deadline. A request times out only when it has made no progress for the whole timeout."""
        pending.deadline_ms = max(pending.deadline_ms, progress_ms + self._env.limits.timeout_ms)

    def tick(self) -> None:
        """Follow up on unanswered requests, because frames are lost when a connection ends."""
        env = self._env
        if self.sent and self.leader and env.now_ms > self._inquire_ms and self.origin < RESET:
            self._inquire_ms = env.now_ms + self._inquiry_ms()
            if self.leader != env.me and env.peers.all[self.leader].is_remote:  # a request may hang its datastore too
                env.send(self.leader, self._shard, Inquiry(self.term, self.origin, 0))
                self._extend_all(self._moved_ms())
        if self.sent and self.leader and not env.peers.is_current(self.leader) and self._is_in_transit():
            self._resend_ms = max(self._resend_ms, env.now_ms + self._first_patience_ms)
        if not self.sent or env.now_ms <= self._resend_ms:
            return
        if self.leader and env.peers.is_current(self.leader):
            if self._is_inquiring:  # the answer may be waiting behind large requests or replies, or for their copies
                self._extend_all(max(self._moved_ms(), env.busy_ms(self.leader)))
            self._is_inquiring, self._resend_ms = True, env.now_ms + self._inquiry_ms()
            env.send(self.leader, self._shard, Inquiry(self.term, self.origin, self._through))
        else:
            self.is_due = True
            self._patience_ms *= 2
            self._resend_ms = env.now_ms + min(self._patience_ms, env.limits.timeout_ms / 2)

    def _moved_ms(self) -> float:
        """Return when a part of a large request or reply has last arrived."""
        bulk, leader, shard = self._env.bulk, self.leader, self._shard
        sent_ms = bulk.sent_ms(leader, (shard, channel_of(self.origin)))
        if self.origin > RESET:  # the replies to a log's entries are small
            return sent_ms
        replied_ms = bulk.received_ms(leader, (shard, REPLIES))
        return max(sent_ms, replied_ms, bulk.received_ms(leader, (shard, LARGE_REPLIES)))

    def _is_in_transit(self) -> bool:
        """Return whether a request or a reply may be on its way in parts. A second copy would only follow it."""
        env = self._env
        is_arriving = self._moved_ms() > env.now_ms - REMOTE_SILENCES * env.limits.silence_ms
        return is_arriving or env.bulk.is_sending(self.leader, (self._shard, channel_of(self.origin)))

    def _extend_all(self, progress_ms: float) -> None:
        for pending in self.sent.values():
            self._extend(pending, progress_ms)

    def _note_progress(self) -> None:
        self._patience_ms, self._is_inquiring = self._first_patience_ms, False
        is_asked = self.leader and self._env.peers.is_current(self.leader)
        self._resend_ms = self._env.now_ms + (self._inquiry_ms() if is_asked else self._patience_ms)
        if not is_asked:
            self._inquire_ms = self._env.now_ms + self._inquiry_ms()
