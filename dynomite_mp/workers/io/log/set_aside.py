"""Keeps the overwrites that a node cannot order, until an operator applies or deletes them.

The file is a plain stream of the datastore's commands, so it can be sent to any node's client port.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from dynomite_mp.ipc.bulletin import SET_ASIDE, RecoveryRow

NAME: Final = "set-aside"


def append_writes(data_dir: Path, commands: Iterable[bytes]) -> None:
    """Raises OSError, so that the outbox keeps writes for which the disk has no room."""
    path = data_dir / NAME
    path.touch(0o600)
    size_bytes = path.stat().st_size
    try:
        with path.open("ab") as file:
            file.writelines(commands)
    except OSError:
        os.truncate(path, size_bytes)
        raise


def set_aside_rows(data_dir: Path) -> tuple[RecoveryRow, ...]:
    return (RecoveryRow("", SET_ASIDE, reason=str(data_dir / NAME)),) if os.access(data_dir / NAME, os.F_OK) else ()
