"""The persistent identity of a node, kept in data_dir: its id and the number of its starts.

After a clean shutdown, the file also holds the timestamp of the newest write that the datastore may have. Hints that
other nodes have stored since then are newer, and are applied as they are. A start removes the timestamp, because it
would be wrong if the node were killed later.

Not here: the boot ids of single processes. They combine this boot number with the supervisor's count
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
    """The default of `inherit_password`. It is False if the directory was made by a release that asked clients for no
    password, because those clients send none."""

    @classmethod
    def next(cls, data_dir: Path) -> Self:
        """Load or create the identity for a start, raise its boot number, and save it."""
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
