"""Keeps the hosts of Sentinel or Redis Cluster clients in data_dir, one on each line.

A client may reconnect after a restart without asking again. If all nodes have restarted, no peer knows its host.
Every io worker learns every host, so each of them may replace the file.
"""

import asyncio
import logging
from collections.abc import Iterable
from pathlib import Path

from dynomite_mp.atomic_file import write_atomically

log = logging.getLogger("dynomite_mp.io")


class HostsFile:
    """A file that cannot be read or written does not stop the node, because the peers also have the hosts."""

    def __init__(self, path: Path) -> None:
        self.is_outdated = False
        self._path = path
        self._writing: asyncio.Future[None] | None = None

    def read(self) -> list[str]:
        try:
            return self._path.read_text(encoding="utf-8", errors="replace").split()
        except FileNotFoundError:
            return []
        except OSError as failure:
            log.warning("%s cannot be read: %s; check the disk of data_dir", self._path, failure.strerror)
            return []

    def update(self, hosts: Iterable[str]) -> None:
        """Write an outdated file in the background. Call it periodically, because only one write runs at a time."""
        if self.is_outdated and (self._writing is None or self._writing.done()):
            self.is_outdated = False
            self._writing = asyncio.get_running_loop().run_in_executor(None, self._write, "\n".join(hosts))

    def _write(self, text: str) -> None:
        try:
            write_atomically(self._path, text)
        except OSError as failure:
            log.warning("%s cannot be written: %s; check the disk of data_dir", self._path, failure.strerror)
