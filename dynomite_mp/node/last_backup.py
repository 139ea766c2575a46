"""The time of the cluster's newest backup, which `backup create` tells every node. It is kept in the data directory."""

from pathlib import Path
from typing import Final

from dynomite_mp.atomic_file import write_atomically

FILE_NAME: Final = "last-backup"


def read(data_dir: Path) -> int:
    """Return the Unix time in seconds, or 0 if no backup is known."""
    try:
        return int((data_dir / FILE_NAME).read_text())
    except (OSError, ValueError):  # the file is not synced, so a loss of power may leave it empty
        return 0


def write(data_dir: Path, unix_s: int) -> None:
    write_atomically(data_dir / FILE_NAME, f"{unix_s}\n", is_durable=False)
