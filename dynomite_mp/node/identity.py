"""The persistent identity of a node, kept in data_dir: its id, its peer address and the number of its starts.

Not here: the boot ids of single processes. They combine this boot number with the supervisor's count
(WorkerContext.boot_id).
"""

import logging
import secrets
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple, Self

from dynomite_mp import checked_files
from dynomite_mp.node.takeovers import Takeovers

log = logging.getLogger("dynomite_mp.supervisor")

FILE = "node.json"
INHERITS = "inherits_password"


class Location(NamedTuple):
    """Where a node runs. The host is empty if it is unknown."""

    host: str = ""
    port: int = 0
    directory: str = ""
    """The inode and birth time of data_dir, which no copy of the files has."""

    def has_other_address(self, other: "Location") -> bool:
        return bool(self.host and other.host) and (self.host, self.port) != (other.host, other.port)


NOWHERE = Location()


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    node_id: int
    boot: int
    inherits_password: bool = False
    """The default of `inherit_password`. It is False if the directory was made by a release that asked clients for no
    password, because those clients send none."""
    address: str = ""
    """The configured peer address."""
    location: Location = NOWHERE
    former: Location = NOWHERE
    """Its location before a change of address that no peer has confirmed. The original may still be there."""
    former_boot: int = 0
    """The last start at `former` that this directory knows."""
    new_addresses: tuple[tuple[str, int], ...] = ()
    """The addresses of its starts since `former`. Gossip may know them, and they are not the original's."""

    @property
    def has_moved(self) -> bool:
        return self.former != NOWHERE

    @classmethod
    def read(cls, data_dir: Path) -> Self:
        known = checked_files.read(data_dir / FILE)
        return cls(
            int(known["node_id"]), int(known["boot"]), INHERITS in known, str(known.get("address", "")),
            Location(*known.get("location", ())), Location(*known.get("former", ())), int(known.get("former_boot", 0)),
            tuple((host, port) for host, port in known.get("new_addresses", ())),
        )  # fmt: skip

    def _started_at(self, address: str, location: Location) -> Self:
        former, boot = (self.former, self.former_boot) if self.has_moved else (self.location, self.boot)
        started = replace(self, boot=self.boot + 1, address=address, location=location)
        if not former.has_other_address(location):
            return started.confirmed()
        addresses = tuple(sorted({*self.new_addresses, (location.host, location.port)}))
        return replace(started, former=former, former_boot=boot, new_addresses=addresses)

    def confirmed(self) -> Self:
        return replace(self, former=NOWHERE, former_boot=0, new_addresses=())

    @classmethod
    def next(cls, data_dir: Path, address: str = "", location: Location = NOWHERE) -> Self:
        """Load or create the identity for a start, raise its boot number, and save it."""
        path = data_dir / FILE
        try:
            identity = cls.read(data_dir)._started_at(address, location)
        except (OSError, ValueError, KeyError, TypeError) as problem:
            identity = cls(secrets.randbits(63) | 1, 1, inherits_password=True, address=address, location=location)
            if path.exists():
                kept = checked_files.move_away(path, data_dir)
                log.error("%s is damaged (%s), and is kept in %s; the node takes a new id", path, problem, kept)
        identity.write(data_dir)
        return identity

    def write(self, data_dir: Path) -> None:
        content = {"node_id": self.node_id, "boot": self.boot} | ({INHERITS: True} if self.inherits_password else {})
        move = {"location": self.location, "former": self.former, "former_boot": self.former_boot}
        addresses = {"address": self.address, "new_addresses": self.new_addresses}
        checked_files.write(data_dir / FILE, {**content, **addresses, **move})


def last_start(data_dir: Path) -> NodeIdentity:
    """Return the identity of the last start in this directory. Its boot number is 0 if it is unknown."""
    try:
        return NodeIdentity.read(data_dir)
    except (OSError, ValueError, KeyError, TypeError):
        return NodeIdentity(0, 0)  # `NodeIdentity.next` creates the file, or reports the damage


def confirm_move(data_dir: Path) -> None:
    """Record that the running node is the member. Raise OSError."""
    if (last := last_start(data_dir)).has_moved:
        last.confirmed().write(data_dir)


def allow_move(data_dir: Path) -> None:
    """Let a stopped node be the member wherever it starts next. Raise OSError."""
    if (last := last_start(data_dir)).boot:
        Takeovers(data_dir).take_over()
        replace(last.confirmed(), location=NOWHERE).write(data_dir)
