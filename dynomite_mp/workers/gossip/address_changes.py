"""Stores how often this node and its peers have changed their addresses; see membership/gossip/admission.py."""

import logging
from pathlib import Path
from typing import Final

from dynomite_mp import checked_files
from dynomite_mp.membership.gossip.record import Address

FILE: Final = "address-changes.json"

logger = logging.getLogger(__name__)


class AddressChanges:
    """`counts` is by node id. It includes this start, if the last one had another address."""

    def __init__(self, data_dir: Path, node_id: int, address: Address) -> None:
        self.counts: dict[int, int] = {}
        self._path, self._address = data_dir / FILE, list(address)
        self._saved: dict[int, int] | None = None
        self._has_failed = False
        try:
            stored = checked_files.read(self._path) if self._path.exists() else None
            if stored is not None:
                self._saved = {int(node): int(count) for node, count in stored["counts"]}
                self.counts = dict(self._saved)
                if stored["address"] != self._address:
                    self.counts[node_id] = self.counts.get(node_id, 0) + 1
        except (OSError, ValueError, KeyError, TypeError) as problem:
            logger.warning("%s cannot be read, and is written anew: %s", self._path, problem)

    def save(self) -> None:
        """Write the counts if they have changed. A full disk must not stop gossip, so the next call tries again."""
        if self.counts == self._saved:
            return
        try:
            checked_files.write(self._path, {"address": self._address, "counts": [*map(list, self.counts.items())]})
            self._saved, self._has_failed = dict(self.counts), False
        except OSError as problem:
            if not self._has_failed:
                logger.warning("%s cannot be written: %s", self._path, problem)
            self._has_failed = True
