"""The users who may log in at this node: those of the configuration, with the changes of ACL commands.

All processes of the node share them through an append-only file in the runtime directory. Each process reads only what
was added since its last look, so a change costs the same for any number of users. The file is rewritten by ACL LOAD,
and when most of its records are outdated.

    file      head | record | record ..       each in msgpack
    head      the time of the last ACL LOAD | why it could not load the aclfile here, or nothing
    record    name | time of the change, or 0 for a configured user | line of an ACL file, or nothing if deleted

Invariants: a writer holds the lock, and has read the file to its end. A reader ignores an incomplete last record.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator, Mapping
from typing import Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError
from dynomite_mp.node import user_file
from dynomite_mp.node.user_changes import Changes
from dynomite_mp.node.user_file import Users
from dynomite_mp.protocol.redis.acl import User, users_of

FILE_NAME: Final = "users-in-force"
OUTDATED_KEPT: Final = 100  # records, beyond one for each user
UNKNOWN: Final = 0, b""

Lines = dict[bytes, tuple[int, bytes]]
"""As in Changes."""


def begin(config: Config, *, inherits_password: bool) -> None:
    """Write the users of a node that starts. See user_file.at_start."""
    users = user_file.at_start(config, inherits_password=inherits_password)
    try:
        (config.runtime_dir / FILE_NAME).unlink(missing_ok=True)
        if users:  # otherwise keep reading the aclfile: no user could run ACL LOAD
            _rewrite(config, 0, "", _configured(users))
    except OSError as failure:
        raise ConfigError(f"runtime_dir {config.runtime_dir}: {failure.strerror}", "name one with room") from None


class UsersInForce:
    """One process's view of the file. Its methods raise ConfigError or OSError."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._path = config.runtime_dir / FILE_NAME
        self._users: Users = {}
        self._lines: Lines = {}
        self._loaded_ns = self._newest_ns = 0
        self._load_problem = ""
        self._fd = -1  # stays open, so that a new file cannot get its inode number
        self._read_bytes = self._records = 0
        self._digest: bytes | None = None

    def __del__(self) -> None:
        self._close()

    def users(self) -> Users:
        """Return the current users. This is always the same dict. A user who changes gets a new User object."""
        self._refresh()
        if self._fd < 0:
            self._replace(_configured(user_file.read_users(self._config)))
        return self._users

    def changes(self) -> Changes:
        self._refresh()
        return Changes(self._loaded_ns, {name: one for name, one in self._lines.items() if one[0] > self._loaded_ns})

    def digest(self) -> bytes:
        self._refresh()
        if self._digest is None:
            self._digest = self.changes().digest
        return self._digest

    @contextlib.contextmanager
    def locked(self) -> Iterator[Users]:
        """Yield the current users, and let no other process change them meanwhile."""
        with (self._config.runtime_dir / "users.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield self.users()

    def record(self, changed: Mapping[bytes, User | None]) -> Changes:
        """Put a client's change in force, and return it. None deletes a user. Call this inside `locked`."""
        at_ns = self._next_ns()
        lines = {name: (at_ns, user.line() if user else b"") for name, user in changed.items()}
        self._append(lines)
        return Changes(0, lines)

    def load(self) -> Changes:
        """Put the users of the aclfile in force, and return that change."""
        with self.locked():
            _rewrite(self._config, at_ns := self._next_ns(), "", _configured(user_file.load(self._config)))
        return Changes(at_ns)

    def take(self, other: Changes) -> str:
        """Put another node's changes in force. Return why the aclfile could not be loaded, or "".

        The same ACL LOAD can arrive several times, at any process. Each time gets the result of the first.
        """
        with self.locked():
            if other.loaded_ns > self._loaded_ns:
                try:
                    later = {name: one for name, one in self._lines.items() if one[0] > other.loaded_ns}
                    problem, lines = "", _configured(user_file.load(self._config)) | later
                except ConfigError as failure:
                    problem, lines = str(failure), self._lines
                _rewrite(self._config, other.loaded_ns, problem, lines)
                self._refresh()
            known, loaded_ns = self._lines, self._loaded_ns
            new = {name: one for name, one in other.lines.items() if one[0] > loaded_ns}
            new = {name: one for name, one in new.items() if one > known.get(name, UNKNOWN)}
            for _, line in new.values():
                users_of(line, "a user from another node")  # a newer release may know more rules
            self._append(new)
        return self._load_problem if other.loaded_ns == loaded_ns else ""

    def _next_ns(self) -> int:
        return max(time.time_ns(), self._loaded_ns + 1, self._newest_ns + 1)  # clocks may differ

    def _append(self, lines: Lines) -> None:
        if not lines:
            return
        if self._fd < 0 or self._records > 2 * len(self._lines) + OUTDATED_KEPT:
            _rewrite(self._config, self._loaded_ns, self._load_problem, self._lines | lines)
            return
        with self._path.open("r+b") as file:
            file.truncate(self._read_bytes)
            file.seek(self._read_bytes)
            file.write(_packed(lines))

    def _refresh(self) -> None:
        try:
            found = self._path.stat()
        except FileNotFoundError:
            self._close()
            return
        if self._fd < 0 or found.st_ino != os.fstat(self._fd).st_ino:
            self._close()
            self._fd = os.open(self._path, os.O_RDONLY)
        size_bytes = os.fstat(self._fd).st_size - self._read_bytes
        if size_bytes <= 0:
            return
        records = msgpack.Unpacker(max_buffer_size=0)
        records.feed(os.pread(self._fd, size_bytes, self._read_bytes))
        is_whole, lines, whole_bytes = not self._read_bytes, Lines(), 0
        if is_whole:
            (self._loaded_ns, self._load_problem), whole_bytes = records.unpack(), records.tell()
        for name, at_ns, line in records:
            lines[name], whole_bytes = (at_ns, line), records.tell()
            self._records += 1
        (self._replace if is_whole else self._update)(lines)
        self._read_bytes += whole_bytes

    def _replace(self, lines: Lines) -> None:
        for name in self._lines.keys() - lines.keys():
            del self._lines[name]
            self._users.pop(name, None)
        self._update(lines)

    def _update(self, lines: Lines) -> None:
        self._digest = None
        for name, (at_ns, line) in lines.items():
            if not line:
                self._users.pop(name, None)
            elif line != self._lines.get(name, UNKNOWN)[1]:
                self._users |= users_of(line, str(self._path))
            self._lines[name], self._newest_ns = (at_ns, line), max(self._newest_ns, at_ns)

    def _close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._read_bytes, self._records = -1, 0, 0


def _configured(users: Users) -> Lines:
    return {name: (0, user.line()) for name, user in users.items()}


def _packed(lines: Lines) -> bytes:
    return b"".join(msgpack.packb((name, *one)) for name, one in lines.items())


def _rewrite(config: Config, loaded_ns: int, problem: str, lines: Lines) -> None:
    content = msgpack.packb((loaded_ns, problem)) + _packed(lines)
    write_atomically(config.runtime_dir / FILE_NAME, content, is_durable=False, mode=0o600)
