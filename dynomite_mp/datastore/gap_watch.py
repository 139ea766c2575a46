"""Notices that the append-only files of the running datastore have lost bytes, and lets the server rewrite them.

The server still has every key in memory, so a rewrite loses nothing. datastore/append_only.py handles a start before
that rewrite has ended.

Invariant: intact files are never marked. The server's count is read before their sizes, and they only grow between two
rewrites. A second reply on the same connection rules out a rewrite or a restart in between.
"""

import contextlib
import logging
import math
import re
import socket
import struct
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

    def compare(self) -> bool:
        """Return whether the files are known to be whole. Raise OSError or append_only.Damaged."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(ANSWER_S)
            sock.connect(self._socket_path)
            inodes, (written, base) = self._inodes(), _counts(sock)
            files = list(inodes)
            is_lost = not (files and all(inodes.values()) and _may_have_open(sock, {path.name for path in files}))
            counted = [path for path in files if base or ".base." not in path.name]  # a new server omits its base file
            sizes = [] if is_lost else [path.stat().st_size for path in counted]
            if written < 0 or _counts(sock)[0] < written or inodes != self._inodes():
                return False
            if (missing := written - sum(sizes)) <= 0 and not is_lost:
                if ".incr." in files[-1].name and sizes[-1] + missing > 0:
                    take_sample(files[-1], sizes[-1] + missing, self._run_id)
                return True
            try:
                append_only.note_gap(files)
            finally:
                loss = "were deleted or replaced" if is_lost else f"have lost {missing} bytes"
                self._rewrite(sock, files[0] if files else None, loss)
            return False

    def _inodes(self) -> dict[Path, int]:
        """Return the inode of each file in use, or 0 for a missing one."""
        return {path: path.stat().st_ino if path.exists() else 0 for path in append_only.files_in_use(self._directory)}

    def _rewrite(self, sock: socket.socket, base: Path | None, loss: str) -> None:
        """A rewrite that fails leaves the base file, and must not be repeated at each sync."""
        rewritten_base, rewritten_s = self._rewritten
        if base != rewritten_base or time.monotonic() > rewritten_s + REWRITE_AGAIN_S:
            self._rewritten = base, time.monotonic()
            log.error("the append-only files in %s %s, so they are rewritten", self._directory, loss)
            if isinstance(reply := _ask(sock, request("BGREWRITEAOF")), Exception):
                log.error("the datastore does not rewrite its append-only files: %s", reply)


def _may_have_open(sock: socket.socket, names: set[str]) -> bool:
    """False if the server writes to none of these files, for example because an editor has replaced one."""
    pid, _, _ = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    try:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):  # it has just been closed
                if descriptor.readlink().name in names:
                    return True
    except (PermissionError, FileNotFoundError):  # /proc is restricted, so only the sizes count
        return True
    return False


def _counts(sock: socket.socket) -> tuple[int, int]:
    """Return the bytes of the files now and at the last start or rewrite, or -1 if the server does not say."""
    found = isinstance(reply := _ask(sock, INFO), bytes) and WRITTEN.search(reply)
    return (int(found[1]), int(found[2])) if found else (-1, -1)


def _ask(sock: socket.socket, command: bytes) -> object:
    reader = hiredis.Reader()
    sock.sendall(command)
    while (reply := reader.gets()) is False:
        if not (data := sock.recv(1 << 16)):
            raise ConnectionResetError
        reader.feed(data)
    return reply
