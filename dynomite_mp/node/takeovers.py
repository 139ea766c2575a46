"""Stores when each member of the datacenter last took its place with another disk or address.

A member can be replaced by a new disk or a disk image, and return later. Its files are then intact, but they are
missing the votes and entries that its successor has acknowledged. Only its peers can tell it so. A successor votes only
after it has met a replica of every majority, so every election includes such a peer.

Invariant: a node raises its own timestamp only while its replicas are new or marked as copies. It raises it above any
that a peer knows, so a slow clock hides no successor.
"""

import fcntl
import logging
import time
from pathlib import Path
from typing import Final

from dynomite_mp import checked_files

log = logging.getLogger(__name__)

FILE: Final = "takeovers.json"
OWN: Final = "own"
MEMBERS_LIMIT: Final = 1024  # each topology change renames the members


class Takeovers:
    """All io workers share the file."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE

    def of(self, member: str) -> int:
        """Return the timestamp in ms, or 0 if none is known."""
        return self._read().get(member, 0)

    def note(self, member: str, takeover_ms: int) -> None:
        """Store the timestamp if it is the member's highest. Raise OSError."""
        if takeover_ms <= self.of(member):
            return
        with self._path.with_suffix(".lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            known = self._read()
            known[member] = max(takeover_ms, known.pop(member, 0))
            checked_files.write(self._path, dict([*known.items()][-MEMBERS_LIMIT:]) | {OWN: known.get(OWN, 0)})

    def take_over(self, after_ms: int = 0) -> None:
        """Raise this node's own timestamp. Raise OSError."""
        self.note(OWN, max(self.of(OWN) + 1, after_ms + 1, time.time_ns() // 1_000_000))

    def _read(self) -> dict[str, int]:
        try:
            return {member: int(stored) for member, stored in checked_files.read(self._path).items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, TypeError) as problem:
            log.warning("%s cannot be read, and is written anew: %s", self._path, problem)
            return {}
