"""Sends large messages in parts, so that heartbeats, votes and acknowledgements never wait behind them.

    sender     queue of one shard and channel --Part, Part, ..--> receiver, which joins them to the frame again
               at most WINDOW parts are unconfirmed  <--Receipt--

The messages of one shard and channel keep their order: while a queue exists, small messages join it too. After a lost
connection, a queue continues behind its last confirmed part. A queue is dropped if the receiver has restarted or stays
away, which the protocol tolerates like any lost message.

A reply that exceeds the window has its own channel, so that the replies to other clients overtake it. Its request
counts as held until the reply has arrived; otherwise the coordinator would send that request again.

Between datacenters, the parts are smaller, and their window follows the link (send_window.py). They overtake each other
on several connections. Nodes of release 0.3.0 get whole frames.
"""

import math
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from dynomite_mp.protocol.log.entries import RESET
from dynomite_mp.protocol.log.framing import compressed, frame_of, pieces_of
from dynomite_mp.protocol.log.messages import (
    Append,
    Entries,
    Held,
    Inquiry,
    Message,
    Part,
    Receipt,
    RemoteValues,
    Replies,
    Requests,
    Values,
)
from dynomite_mp.replication.log.peers import REMOTE_SILENCES
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.send_window import SendWindow

ENTRIES, REQUESTS, REPLIES, VALUES, LARGE_REPLIES = range(5)
CHANNELS: Final = {
    Append: ENTRIES, Requests: REQUESTS, Inquiry: REQUESTS, Replies: REPLIES, Held: REPLIES, Values: VALUES,
    Entries: VALUES, RemoteValues: VALUES,
}  # fmt: skip
WINDOW: Final = 8
LOST: Final = -1  # see Receipt
REMOTE_PARTS: Final = 4  # in `part_bytes`
KEPT_TIMEOUTS: Final = 4
UNCOPIED_BYTES_LEAST: Final = 1 << 20

Channel = tuple[str, int]
"""A shard, and one of the channels above."""


@dataclass(slots=True)
class Queue:
    id: int
    moved_ms: float
    resend_ms: float
    patience_ms: float
    parts: deque[tuple[bool, memoryview]] = field(default_factory=deque)
    """The unconfirmed parts, each with whether it ends a frame."""
    confirmed: int = 0
    sent: int = 0
    answered: deque[tuple[int, int]] = field(default_factory=deque)
    """Of LARGE_REPLIES: the origin and the request number for each unconfirmed frame."""


@dataclass(slots=True)
class Arrival:
    id: int
    moved_ms: float
    received: int = 0
    frame: bytearray = field(default_factory=bytearray)
    early: dict[int, Part] = field(default_factory=dict)


def channel_of(origin: int) -> int:
    """Return the channel of an origin's requests. A log's backlog must not delay the requests that fail over."""
    return ENTRIES if origin > RESET else REQUESTS


def _has_large_entry(messages: Sequence[tuple[str, Message]]) -> bool:
    for _, message in messages:
        if type(message) is Append and message.entries and len(message.entries[-1]) >= UNCOPIED_BYTES_LEAST:
            return True
    return False


class Bulk:
    """`remote` are the nodes of other datacenters."""

    def __init__(self, me: str, limits: Limits, nonce: Callable[[], int], remote: Collection[str] = ()) -> None:
        self._remote = remote
        self._windows: dict[str, SendWindow] = {}  # of those; all queues of a receiver share one
        self._me = me
        self._limits = limits
        self._nonce = nonce
        self.queues: dict[str, dict[Channel, Queue]] = {}  # by receiver; none is empty
        self._arrivals: dict[tuple[str, Channel], Arrival] = {}

    def part_bytes(self, member: str) -> int:
        return self._limits.part_bytes // (REMOTE_PARTS if member in self._remote else 1)

    def _patience_ms(self, member: str) -> int:
        return self._limits.silence_ms * (REMOTE_SILENCES if member in self._remote else 1)

    def _frame_for(self, member: str, frame: bytes) -> bytes:
        return compressed(frame) if member in self._remote else frame

    def is_sending(self, member: str, channel: Channel) -> bool:
        return channel in self.queues.get(member, ())

    def sent_ms(self, member: str, channel: Channel) -> float:
        """Return when the receiver last confirmed a part of a queue that still exists."""
        queue = self.queues.get(member, {}).get(channel)
        return queue.moved_ms if queue is not None else -math.inf

    def received_ms(self, member: str, channel: Channel) -> float:
        arrival = self._arrivals.get((member, channel))
        return arrival.moved_ms if arrival is not None else -math.inf

    # ---- the sender

    def frames(self, member: str, messages: Sequence[tuple[str, Message]], now_ms: float) -> list[bytes]:
        """Return the frames that carry the small messages of one turn, and the parts that the window allows."""
        direct: list[tuple[str, Message]] = []
        by_channel: dict[Channel, list[tuple[str, Message]]] = {}
        for shard, message in self._without_large_replies(member, messages, now_ms):
            kind = channel_of(message.origin) if type(message) is Requests else CHANNELS.get(type(message))
            (direct if kind is None else by_channel.setdefault((shard, kind), [])).append((shard, message))
        for channel, own in by_channel.items():
            if _has_large_entry(own):
                for shard, message in own:
                    assert type(message) is Append
                    self.add(member, channel, pieces_of(self._me, shard, message), now_ms)
                continue
            frame = frame_of(self._me, own)
            if len(frame) > self.part_bytes(member) or self.is_sending(member, channel):
                self.add(member, channel, self._frame_for(member, frame), now_ms)
            else:
                direct += own
        frames = [self._frame_for(member, frame_of(self._me, direct))] if direct else []
        return frames + [frame_of(self._me, [part]) for part in self.due(member, now_ms)]

    def _without_large_replies(
        self, member: str, messages: Sequence[tuple[str, Message]], now_ms: float
    ) -> Iterator[tuple[str, Message]]:
        """Queue the large replies, and yield the rest. A large reply names only the leader as in sync, because a
        follower may be missing the writes whose replies overtake it."""
        for shard, message in messages:
            channel = shard, LARGE_REPLIES
            if type(message) is Replies:
                small = []
                for number, reply in message.replies:
                    if reply is None or len(reply) <= WINDOW * self._limits.part_bytes:
                        small.append((number, reply))
                        continue
                    large = message._replace(in_sync=message.in_sync[:1], replies=[(number, reply)])
                    self.add(member, channel, self._frame_for(member, frame_of(self._me, [(shard, large)])), now_ms)
                    self.queues[member][channel].answered.append((message.origin, number))
                if small:
                    yield shard, message._replace(replies=small)
            elif type(message) is Held and self.is_sending(member, channel):
                queue = self.queues[member][channel]
                numbers = [number for origin, number in queue.answered if origin == message.origin]
                idle_ms = dict.fromkeys(numbers, int(now_ms - queue.moved_ms))
                yield shard, message._replace(idle_ms=message.idle_ms | idle_ms)
            else:
                yield shard, message

    def due(self, member: str, now_ms: float) -> list[tuple[str, Part]]:
        """Return the parts that the window allows, each with its shard. They count as sent."""
        parts, queues, window = [], self.queues.get(member, {}), self._windows.get(member)
        for (shard, kind), queue in queues.items():
            most = WINDOW if window is None else max(window.parts // len(queues), 1)
            if queue.sent - queue.confirmed >= min(most, len(queue.parts)):
                continue
            for is_last, content in islice(queue.parts, queue.sent - queue.confirmed, most):
                parts.append((shard, Part(kind, queue.id, queue.sent, is_last, content, queue.confirmed, now_ms)))
                queue.sent += 1
        return parts

    def add(self, member: str, channel: Channel, frame: bytes | Sequence[bytes], now_ms: float) -> None:
        queues, size = self.queues.setdefault(member, {}), self.part_bytes(member)
        patience_ms = self._patience_ms(member)
        if member in self._remote and member not in self._windows:
            self._windows[member] = SendWindow(self._limits.silence_ms / 2, now_ms)
        if channel not in queues:
            queues[channel] = Queue(self._nonce(), now_ms, now_ms + patience_ms, patience_ms)
        views = [memoryview(one) for one in ([frame] if isinstance(frame, bytes) else frame)]
        *first, last = (view[at : at + size] for view in views for at in range(0, len(view), size))
        queues[channel].parts.extend([*((False, part) for part in first), (True, last)])

    def cancel(self, member: str, channel: Channel) -> None:
        queues = self.queues.get(member, {})
        if queues.pop(channel, None) and not queues:
            del self.queues[member]

    def on_receipt(self, member: str, shard: str, receipt: Receipt, now_ms: float) -> None:
        queue = self.queues.get(member, {}).get((shard, receipt.channel))
        if queue is None or queue.id != receipt.queue:
            return
        if window := self._windows.get(member):
            window.on_receipt(receipt.sent_ms, now_ms, is_full=queue.sent < queue.confirmed + len(queue.parts))
        for _ in range(receipt.received - queue.confirmed):
            is_last, _ = queue.parts.popleft()
            if is_last and queue.answered:
                queue.answered.popleft()
        if receipt.received == LOST or not queue.parts:
            self.cancel(member, (shard, receipt.channel))
        elif receipt.received > queue.confirmed:
            queue.confirmed, queue.sent = receipt.received, max(queue.sent, receipt.received)
            queue.moved_ms, queue.patience_ms = now_ms, self._patience_ms(member)
            queue.resend_ms = now_ms + queue.patience_ms

    def tick(self, now_ms: float) -> None:
        oldest_ms = now_ms - KEPT_TIMEOUTS * self._limits.timeout_ms
        for member, queues in list(self.queues.items()):
            for channel, queue in list(queues.items()):
                if queue.moved_ms < oldest_ms:
                    self.cancel(member, channel)
                elif now_ms > queue.resend_ms:
                    queue.patience_ms = min(2 * queue.patience_ms, self._limits.timeout_ms / 2)
                    queue.sent, queue.resend_ms = queue.confirmed, now_ms + queue.patience_ms
                    if window := self._windows.get(member):
                        window.on_timeout()
        for member, window in list(self._windows.items()):
            if member not in self.queues and now_ms > window.used_ms + self._patience_ms(member):  # as TCP does
                del self._windows[member]
        if self._arrivals:
            self._arrivals = {name: one for name, one in self._arrivals.items() if one.moved_ms >= oldest_ms}

    # ---- the receiver

    def on_part(self, member: str, shard: str, part: Part, now_ms: float) -> tuple[Receipt, list[bytearray]]:
        """Return the answer, and the frames that this part completes."""
        name, frames = (member, (shard, part.channel)), []
        arrival = self._arrivals.get(name)
        # After a restart, a part that was sent before the first receipt may have begun an arrival without that one.
        if part.confirmed > (arrival.received if arrival is not None and arrival.id == part.queue else 0):
            return Receipt(part.channel, part.queue, LOST, part.sent_ms), []
        if arrival is None or arrival.id != part.queue:
            arrival = self._arrivals[name] = Arrival(part.queue, now_ms)
        if part.number >= arrival.received and part.number not in arrival.early:
            arrival.early[part.number], arrival.moved_ms = part, now_ms
        while (following := arrival.early.pop(arrival.received, None)) is not None:
            arrival.frame += following.content
            arrival.received += 1
            if following.is_last:
                frames.append(arrival.frame)
                arrival.frame = bytearray()
        return Receipt(part.channel, part.queue, arrival.received, part.sent_ms), frames
