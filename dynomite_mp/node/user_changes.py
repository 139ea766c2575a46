"""The changes that ACL commands have made to the users, in a form that nodes exchange and merge.

For each user the latest SETUSER or DELUSER wins. ACL LOAD discards all earlier changes. Merging is idempotent and does
not depend on order, so a node that was away gets the same users as the others.

The changes stand in the runtime directory beside the users in force, under the same lock. A node forgets them when it
starts and gets them back from the other nodes. If all nodes stop, only the ACL files remain, as in Redis.
"""

import hashlib
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Self

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError
from dynomite_mp.node import user_file
from dynomite_mp.node.user_file import Users
from dynomite_mp.proto.redis.acl import users_of


@dataclass(slots=True)
class Changes:
    loaded_ns: int = 0
    """When ACL LOAD was last run."""
    lines: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    """By user: when it was changed, and its line of an ACL file. An empty line means that it was deleted."""

    def packed(self) -> bytes:
        return bytes(msgpack.packb([self.loaded_ns, sorted((name, *entry) for name, entry in self.lines.items())]))

    @classmethod
    def unpacked(cls, packed: bytes) -> Self:
        loaded_ns, entries, *_ = msgpack.unpackb(packed)
        return cls(loaded_ns, {name: (at_ns, line) for name, at_ns, line in entries})

    @property
    def digest(self) -> bytes:
        """Empty if there are no changes."""
        return hashlib.sha256(self.packed()).digest() if self.loaded_ns or self.lines else b""

    def merge(self, other: "Changes") -> None:
        self.loaded_ns = max(self.loaded_ns, other.loaded_ns)
        for name, entry in other.lines.items():
            self.lines[name] = max(entry, self.lines.get(name, entry))
        self.lines = {name: entry for name, entry in self.lines.items() if entry[0] > self.loaded_ns}


def read(config: Config) -> Changes:
    try:
        return Changes.unpacked((config.runtime_dir / user_file.CHANGES).read_bytes())
    except FileNotFoundError:
        return Changes()


def record(config: Config, users: Users, names: Iterable[bytes], *, is_load: bool) -> Changes:
    """Note a change of this node, and return it. Call it inside user_file.changing()."""
    known = read(config)
    at_ns = max(time.time_ns(), known.loaded_ns + 1, *(at + 1 for at, _ in known.lines.values()))  # clocks may differ
    lines = {name: (at_ns, users[name].line() if name in users else b"") for name in names}
    change = Changes(at_ns if is_load else 0, lines)
    known.merge(change)
    _write(config, known)
    return change


def take(config: Config, other: Changes) -> str:
    """Put another node's changes in force. Return why the aclfile could not be loaded, or "". Raise ConfigError."""
    problem = ""
    with user_file.changing(config) as users:
        before, known = read(config), read(config)
        known.merge(other)
        if known.loaded_ns > before.loaded_ns:
            try:
                user_file.load_into(config, users)
                before.lines.clear()
            except ConfigError as failure:
                problem = str(failure)
        for name, entry in known.lines.items() - before.lines.items():
            users.pop(name, None)
            users |= users_of(entry[1], "a user from another node")
        _write(config, known)
    return problem


def _write(config: Config, changes: Changes) -> None:
    fresh = config.runtime_dir / f"{user_file.CHANGES}.new"
    fresh.write_bytes(changes.packed())
    fresh.replace(config.runtime_dir / user_file.CHANGES)
