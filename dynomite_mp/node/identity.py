"""Who a node is, beyond the lives of its processes: an id and how many times it was started, kept in data_dir.

While it is stopped in order, the stamp of the newest write that its datastore may have stands there as well. What
others have kept for it since is newer, and is executed as it is. A start takes the stamp away: it says nothing of a
node that was killed later.

Not the numbers of single processes: those follow from the boot number here and the count of the supervisor
(WorkerContext.boot_id).
"""

import json
import secrets
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

FILE = "node.json"
NEWEST = "newest_stamp"
INHERITS = "inherits_password"


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    node_id: int
    boot: int
    newest_stamp: int = 0  # 0: not known
    inherits_password: bool = False
    """Unless that is set. Not where a release that asked for none has made the directory: its clients give none."""

    @classmethod
    def next(cls, data_dir: Path) -> Self:
        """For a start of the node: known again by its id, one boot later."""
        path = data_dir / FILE
        try:
            known = json.loads(path.read_text())
            identity = cls(int(known["node_id"]), int(known["boot"]) + 1, int(known.get(NEWEST, 0)), INHERITS in known)
        except (OSError, ValueError, KeyError, TypeError):
            identity = cls(secrets.randbits(63) | 1, 1, inherits_password=True)
        replace(identity, newest_stamp=0).write(data_dir)
        return identity

    def write(self, data_dir: Path) -> None:
        path = data_dir / FILE
        content = {"node_id": self.node_id, "boot": self.boot} | ({INHERITS: True} if self.inherits_password else {})
        fresh = path.with_suffix(".new")
        fresh.write_text(json.dumps(content | ({NEWEST: self.newest_stamp} if self.newest_stamp else {})))
        fresh.replace(path)
