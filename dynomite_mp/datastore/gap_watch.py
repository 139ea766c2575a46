"""Notices that the append-only files of the running datastore have lost bytes, and lets the server rewrite them.

The server still has every key in memory, so a rewrite loses nothing. datastore/append_only.py handles a start before
that rewrite has ended.

Invariant: intact files are never marked. The server's count is read before their sizes, and they only grow between two
rewrites. A second reply on the same connection rules out a rewrite or a restart in between.
"""

import logging
import math
import re
import socket
import time
from pathlib import Path
from typing import Final

import hiredis

from dynomite_mp.datastore import append_only
from dynomite_mp.datastore.append_only_sample import take_sample
from dynomite_mp.protocol.redis.requests import request

log = logging.getLogger("dynomite_mp.replication")

ANSWER_S: Final = 0.25  # the next sync waits for this
REWRITE_AGAIN_S: Final = 60.0
INFO: Final = request("INFO", "persistence")
WRITTEN: Final = re.compile(rb"(?s)\nloading:0\r.*\naof_current_size:(\d+)\r\naof_base_size:(\d+)")


class GapWatch:
    """Its calls block, so they run in the thread that syncs the files."""

    def __init__(self, directory: Path, socket_path: str, run_id: int) -> None:
        self._directory = directory
        self._run_id = run_id
        self._socket_path = socket_path
        self._rewritten: tuple[Path | None, float] = None, -math.inf

    def compare(self) -> None:
        """Raise OSError or append_only.Damaged."""
        files = append_only.files_in_use(self._directory)
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(ANSWER_S)
            sock.connect(self._socket_path)
            written, base = _counts(sock)
            counted = [path for path in files if base or ".base." not in path.name]  # a new server omits its base file
            sizes = [path.stat().st_size for path in counted]
            if not written or _counts(sock)[0] < written or files != append_only.files_in_use(self._directory):
                return
            if (missing := written - sum(sizes)) <= 0:
                if ".incr." in files[-1].name and sizes[-1] + missing > 0:
                    take_sample(files[-1], sizes[-1] + missing, self._run_id)
                return
            try:
                append_only.note_gap(files)
            finally:
                self._rewrite(sock, files[0], missing)

    def _rewrite(self, sock: socket.socket, base: Path, missing: int) -> None:
        """A rewrite that fails leaves the base file, and must not be repeated at each sync."""
        if base != self._rewritten[0] or time.monotonic() > self._rewritten[1] + REWRITE_AGAIN_S:
            self._rewritten = base, time.monotonic()
            log.error("the append-only files in %s have lost %d bytes, so they are rewritten", self._directory, missing)
            if isinstance(reply := _ask(sock, request("BGREWRITEAOF")), Exception):
                log.error("the datastore does not rewrite its append-only files: %s", reply)


def _counts(sock: socket.socket) -> tuple[int, int]:
    """Return the bytes of the files now and at the last start or rewrite, or zeros if the server does not say."""
    found = isinstance(reply := _ask(sock, INFO), bytes) and WRITTEN.search(reply)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def _ask(sock: socket.socket, command: bytes) -> object:
    reader = hiredis.Reader()
    sock.sendall(command)
    while (reply := reader.gets()) is False:
        if not (data := sock.recv(1 << 16)):
            raise ConnectionResetError
        reader.feed(data)
    return reply
