"""The part of the log's Host that every entry passes: clocks, frames and the exchanges with the datastore.

This part is compiled. LogService derives from it.
"""

import math
from collections.abc import Callable, Sequence
from time import monotonic_ns, time_ns
from typing import Any, Final

from dynomite_mp.datastore.interface import Exchange
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log.store_link import StoreLink
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.peer_link import PeerLink

TICKS_LEAST: Final = 11  # in `peer_silence_ms`: about two for each heartbeat, unless the log is busy


class LogHost:
    def __init__(self, context: WorkerContext, path: RequestPath) -> None:
        self.node: LogNode
        self._log_path = path.log
        self._shift_us = context.config.debug_clock_offset_ms * 1000
        self._links: dict[str, StoreLink] = {}
        self._peers: dict[str, list[PeerLink]] = {}
        self._tick_s = 0.0
        self._awaited: set[bytes] = set()  # keys that another datacenter has been asked for
        self.tell_written: Callable[[Sequence[bytes]], object] = lambda _keys: None
        self._context = context
        self.wanted_keys: dict[bytes, Any] = {}  # those that `tell_written` must hear of
        self._is_closed = False
        self._count = context.port.slab.count
        self.reply, self.reply_all = path.log.reply, path.log.reply_all

    # ---- events

    def on_frame(self, frame: bytes) -> None:
        if not self._is_closed:
            self.node.on_frame(frame)

    def _on_replies(self, shard: Shard, replies: list[bytes]) -> None:
        self._log_path.wake()
        self.node.on_datastore_replies(shard, replies)

    def flush(self) -> None:
        if not self._is_closed:
            self.node.flush()
            if self.node.peers.suspects:
                self._check_links()

    def _check_links(self) -> None:
        """Frames get no reply, so only missing heartbeats show that an idle peer is unresponsive."""
        while self.node.peers.suspects:
            member, silent_ms = self.node.peers.suspects.popitem()
            for link in self._peers.get(member, ()):
                if link.conn is not None and link.is_up:
                    link.conn.check(silent_ms)

    def is_busy(self) -> bool:
        """Returns whether it needs ticks every few milliseconds."""
        return not self._is_closed and self.node.is_busy

    def tick(self, is_idle: bool = False) -> bool:
        """`is_idle`: the next call comes only after a heartbeat's period."""
        if self._is_closed:
            return False
        now_s = self.monotonic_us() / 1e6
        if now_s < self._tick_s and not (is_idle or self.node.is_busy):
            return False
        self._tick_s = now_s + self._context.config.peer_silence_ms / 1000 / TICKS_LEAST
        self.node.tick()
        self._log_path.wake()
        return self.node.is_busy

    # ---- replication.log.ports.Host

    def monotonic_us(self) -> int:
        now_ns = monotonic_ns()
        return now_ns // 1000

    def wall_us(self) -> int:
        now_ns = time_ns()
        return now_ns // 1000 + self._shift_us

    def wall_ms(self) -> int:
        return self.wall_us() // 1000

    def clock_offset_ms(self) -> int:
        return (self.wall_us() - self.monotonic_us()) // 1000

    def clock_error_ms(self, shard: str) -> int:
        return self.node.clock_ahead_ms(shard)

    def exchange(self, shard: Shard, exchange: Exchange) -> None:
        link = self._links[shard.name]
        if type(exchange) is Exchange and link.conn is not None:
            link.conn.exchange(exchange.payload, exchange.replies)
        else:
            link.exchange(exchange)

    def send(self, member: str, frame: bytes) -> None:
        links = self._peers[member]
        link = links[0] if len(links) == 1 else min(links, key=_backlog_bytes)
        self._log_path.send(link.conn, frame)

    def send_now(self, member: str, frame: bytes) -> None:
        link = min(self._peers[member], key=_backlog_bytes)
        self._log_path.send(link.conn, frame, is_urgent=True)

    def on_written(self, keys: Sequence[bytes]) -> None:
        if self._awaited:
            self._awaited.difference_update(keys)
        if self.wanted_keys and not self.wanted_keys.keys().isdisjoint(keys):
            self.tell_written(keys)

    def count(self, name: str, amount: int = 1) -> None:
        self._count(name, amount)


def _backlog_bytes(link: PeerLink) -> float:
    return link.conn.waiting_bytes if link.conn is not None and link.is_up else math.inf
