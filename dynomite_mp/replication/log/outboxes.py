"""Writes that coordinators have acknowledged without a leader: what one node and what a leader know of them."""

from typing import Protocol

from dynomite_mp.protocol.log.entries import SEQ
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.outbox_tokens import OutboxTokens


class ShardOutbox(Protocol):
    @property
    def leader(self) -> str: ...
    def has_unconfirmed(self, serial: int) -> bool: ...


class Outboxes:
    """The acknowledged overwrites of all shards that no leader has confirmed yet."""

    def __init__(self) -> None:
        self.tokens = OutboxTokens()
        self.serial = 0
        self.shards: list[ShardOutbox] = []

    def is_confirmed(self, serial: int) -> bool:
        """Return whether the leaders have every overwrite up to that one."""
        return not any(one.has_unconfirmed(serial) for one in self.shards)

    def has_earlier(self, serial: int, asking: ShardOutbox) -> bool:
        """Return whether another shard still waits for an overwrite that was acknowledged before a request came.

        Programs store a job's data and then push its id, so whoever pops the id must find the data.
        """
        return any(one is not asking and one.leader and one.has_unconfirmed(serial) for one in self.shards)


class OutboxHistory:
    """How much of its log a leader keeps for outboxes. An absent node may return with overwrites in its outbox, and
    they must not undo the writes of its absence."""

    def __init__(self, env: Environment, shard: str) -> None:
        self._env = env
        self._shard = shard
        self._since = {one: 0 for one, peer in env.peers.all.items() if not peer.is_remote}
        self.keep_from = 0

    def update(self, commit: int) -> None:
        peers = self._env.peers
        for member in filter(peers.routes.__contains__, self._since):
            peer = peers.all[member]
            known = peer.knows.get(self._shard) if peer.is_slow else None  # its next overwrite names that commit
            self._since[member] = peer.outboxes.get(self._shard, known.commit[SEQ] if known else commit)
        oldest = self._env.outboxes.get(self._shard, commit), *self._since.values()
        self.keep_from = 1 + min(oldest)
