"""The persistent identity of a node, kept in data_dir: its id, its peer address and the number of its starts.

Not here: the boot ids of single processes. They combine this boot number with the supervisor's count
(WorkerContext.boot_id).
"""

import logging
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from dynomite_mp import checked_files

log = logging.getLogger("dynomite_mp.supervisor")

FILE = "node.json"
INHERITS = "inherits_password"


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    node_id: int
    boot: int
    inherits_password: bool = False
    """The default of `inherit_password`. It is False if the directory was made by a release that asked clients for no
    password, because those clients send none."""
    address: str = ""
    """The configured peer address."""

    @classmethod
    def next(cls, data_dir: Path, address: str = "") -> Self:
        """Load or create the identity for a start, raise its boot number, and save it."""
        path = data_dir / FILE
        try:
            known = checked_files.read(path)
            identity = cls(int(known["node_id"]), int(known["boot"]) + 1, INHERITS in known, address)
        except (OSError, ValueError, KeyError, TypeError) as problem:
            identity = cls(secrets.randbits(63) | 1, 1, inherits_password=True, address=address)
            if path.exists():
                kept = checked_files.move_away(path, data_dir)
                log.error("%s is damaged (%s), and is kept in %s; the node takes a new id", path, problem, kept)
        identity.write(data_dir)
        return identity

    def write(self, data_dir: Path) -> None:
        content = {"node_id": self.node_id, "boot": self.boot} | ({INHERITS: True} if self.inherits_password else {})
        checked_files.write(data_dir / FILE, content | {"address": self.address})


def last_address(data_dir: Path) -> str:
    """Return the peer address of the last start in this directory, or "" if it is unknown."""
    try:
        return str(checked_files.read(data_dir / FILE).get("address", ""))
    except (OSError, ValueError):
        return ""  # `NodeIdentity.next` creates the file, or reports the damage
