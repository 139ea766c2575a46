"""The waits of an election, and the synced writes that they must allow for.

Invariant: an election ends however long a vote takes. A synced write blocks its process, so an election's time passes
only while all voters are heard. A candidate keeps its epoch meanwhile, because a new one would need new synced writes.
For slow links, the waits grow with each epoch that has no leader.
"""

import math
from dataclasses import dataclass, field
from typing import Any, Final

from dynomite_mp.protocol.log.messages import Status
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.ports import Disk

EPOCHS_WITHOUT_BACKOFF: Final = 2  # one split vote is no sign of slowness
DOUBLINGS_MOST: Final = 4
SILENT_HEARTBEATS: Final = 1.75
COUNTED_HEARTBEATS: Final = 0.25  # of a longer silence, so that time also passes on a link that stalls often


class TimedDisk:
    """A Disk that measures its synced writes. They block the process, so it tells the other nodes of a slow one."""

    def __init__(self, env: Environment, disk: Disk) -> None:
        self._env, self._disk = env, disk
        self.sync_ms = 0.0
        """The time to allow for the next synced write: twice that of the last one."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)

    def save(self, name: str, content: bytes, *, sync: bool) -> None:
        env = self._env
        busy_until_ms, began_us = env.busy_until_ms, env.monotonic_us()
        if is_slow := sync and self.sync_ms > env.heartbeat_ms:
            env.announce_silence(self.sync_ms)
        try:
            self._disk.save(name, content, sync=sync)
        finally:
            if is_slow:  # the rest of the announced time would delay the detection of a failure
                env.busy_until_ms = busy_until_ms
                env.announce_silence(0)
        if sync:
            self.sync_ms = 2 * (env.monotonic_us() - began_us) / 1000


class ElectionClock:
    """The time for which a replica could have won an election, and has heard all its voters."""

    def __init__(self, heartbeat_ms: float) -> None:
        self._heartbeat_ms = heartbeat_ms
        self.now_ms = self._heard_ms = 0.0
        self.epochs = 0  # since the last working leader

    def advance(self, heard_ms: float) -> None:
        """Advance the election clock. `heard_ms`: when the least recently heard voter was last heard."""
        if (passed_ms := heard_ms - self._heard_ms) > 0:
            was_silent = passed_ms > SILENT_HEARTBEATS * self._heartbeat_ms
            self.now_ms += COUNTED_HEARTBEATS * self._heartbeat_ms if was_silent else passed_ms
            self._heard_ms = heard_ms

    @property
    def period_ms(self) -> float:
        """The unit of all waits."""
        return self._heartbeat_ms * (1 << min(max(self.epochs - EPOCHS_WITHOUT_BACKOFF, 0), DOUBLINGS_MOST))


@dataclass(slots=True)
class Campaign:
    """A candidate's attempt to win the epoch of its ballot. It is not stored, so no epoch is won twice."""

    is_fencing: bool
    """It has skipped epochs; see election.fencing_epoch."""
    end_ms: float
    """By the ElectionClock."""
    epoch_id: int
    """A random number; see EntryLog."""
    asked_ms: float = -math.inf
    votes: dict[str, Status] = field(default_factory=dict)
