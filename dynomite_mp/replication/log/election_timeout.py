"""The election timeout, and the duration of the synced writes that it must allow for.

Invariant: an election eventually gets more time than its votes need. A vote takes a round trip and synced writes.
With a fixed timeout, replicas on slow disks or links would start one epoch after another, and elect no leader.
"""

from typing import Any, Final

from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.ports import Disk

EPOCHS_WITHOUT_BACKOFF: Final = 2  # one split vote is no sign of slowness
DOUBLINGS_MOST: Final = 4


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
        if sync and self.sync_ms > env.heartbeat_ms:
            env.announce_silence(self.sync_ms)
        began_us = env.monotonic_us()
        self._disk.save(name, content, sync=sync)
        if sync:
            self.sync_ms = min(2 * (env.monotonic_us() - began_us) / 1000, env.limits.timeout_ms)


def election_period_ms(heartbeat_ms: float, sync_ms: float, epochs: int) -> float:
    """Return the unit of all waits in an election. `epochs` counts those since the last working leader."""
    return heartbeat_ms * (1 << min(max(epochs - EPOCHS_WITHOUT_BACKOFF, 0), DOUBLINGS_MOST)) + sync_ms
