"""What the coordinators of one node share about the writes that they have acknowledged without a leader."""

from typing import Protocol

from dynomite_mp.replication.log.stream import Pending


class OutboxOwner(Protocol):
    @property
    def leader(self) -> str: ...
    def lacks(self, serial: int) -> bool: ...


class Outboxes:
    """The acknowledged overwrites of all shards that no leader has confirmed yet."""

    def __init__(self) -> None:
        self.tokens: dict[int, Pending] = {}
        """The newest one of each token. A read of such a key must not go to a replica directly."""
        self.serial = 0
        self.is_delaying = False
        """More overwrites are expected soon, so those in the outboxes are sent only with other requests."""
        self.coordinators: list[OutboxOwner] = []

    def is_confirmed(self, serial: int) -> bool:
        """Whether the leaders have every overwrite up to that one."""
        return not any(one.lacks(serial) for one in self.coordinators)

    def has_earlier(self, serial: int, asking: OutboxOwner) -> bool:
        """Whether another shard still waits for an overwrite that was acknowledged before a request came.

        Programs store a job's data and then push its id, so whoever pops the id must find the data.
        """
        return any(one is not asking and one.leader and one.lacks(serial) for one in self.coordinators)
