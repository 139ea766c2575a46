"""The changes that ACL commands have made to the users, in a form that nodes exchange and merge.

For each user the latest SETUSER or DELUSER wins. ACL LOAD discards all earlier changes. Merging is idempotent and does
not depend on order, so a node that was away gets the same users as the others.

users_in_force.py merges and stores them. A node forgets them when it starts, and gets them back from the other nodes.
If all nodes stop, only the ACL files remain, as in Redis.
"""

import hashlib
from dataclasses import dataclass, field
from typing import Self

import msgpack  # type: ignore[import-untyped]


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
