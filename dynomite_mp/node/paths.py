"""Where a node keeps its things: the data directory, the short runtime directory, and its name in shared memory.

Whoever knows the configuration, or the data directory, finds the running node by them.

Invariant: a directory of ours belongs to this user and nobody else may enter it. /tmp is shared, so a directory that
another user made under our name is refused, not used.
"""

import contextlib
import os
import stat
import tempfile
from dataclasses import dataclass
from pathlib import Path

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import DynomiteError
from dynomite_mp.ipc.segment import slab_name
from dynomite_mp.node.lock import LOCK_NAME

LIBRARIES_FILE = "functions.json"  # in the data directory
SYSTEM_DIRECTORIES = ("/", "/dev/shm", "/etc", "/home", "/opt", "/run", "/tmp", "/var", "/var/lib", "/var/tmp")


def log_directory(data_dir: Path) -> Path:
    return data_dir / "log"


def has_run_log(data_dir: Path) -> bool:
    return any(log_directory(data_dir).glob("*/ballot"))


class UnusableDirectory(DynomiteError):
    """A directory of the node cannot be made or must not be used."""


@dataclass(frozen=True, slots=True)
class NodePaths:
    """The directories and the slab name of one node. `of` computes them, and `make` creates the directories."""

    data_dir: Path  # real path
    runtime_dir: Path
    slab_name: str

    @classmethod
    def of(cls, config: Config) -> "NodePaths":
        data_dir = Path(os.path.realpath(config.data_dir))
        return cls(data_dir, Path(os.path.realpath(config.runtime_dir)), slab_name(data_dir))

    @property
    def lock_file(self) -> Path:
        """Locked while anything of the node runs."""
        return self.data_dir / LOCK_NAME

    @property
    def runtime_lock_file(self) -> Path:
        """Keeps out a second node with the same runtime directory, which would replace this node's sockets."""
        return self.runtime_dir / LOCK_NAME

    def make(self) -> None:
        """Make what is missing, private to this user. Raises UnusableDirectory."""
        make_private(self.data_dir, "data_dir")
        make_private(self.runtime_dir, "runtime_dir")
        if self.runtime_dir.parent.stat().st_uid not in (0, os.getuid()):
            raise UnusableDirectory(
                f"{self.runtime_dir.parent} belongs to another user, who could replace what is in it",
                "set `runtime_dir:` to a directory of this user",
            )


def make_private(path: Path, key: str) -> None:
    """A directory only this user may enter. One that exists must be ours, and is closed if it was open to others."""
    try:
        # The parents may be shared (~/.local/state); only what lies under /tmp needs a private parent too.
        for missing in reversed([parent for parent in path.parents if not parent.exists()]):
            missing.mkdir(mode=0o700)
        path.mkdir(mode=0o700, exist_ok=True)
        status = path.lstat()
    except OSError as error:
        raise UnusableDirectory(f"{path} cannot be used: {error.strerror}", f"set `{key}:` to another place") from error
    if not stat.S_ISDIR(status.st_mode):
        raise UnusableDirectory(f"{path} is not a directory", f"move it away, or set `{key}:` to another place")
    if status.st_uid != os.getuid():
        raise UnusableDirectory(f"{path} belongs to another user", f"set `{key}:` to a directory of this user")
    if status.st_mode & 0o077:
        if _is_shared(path, status):
            raise UnusableDirectory(
                f"{path} is shared with other programs, and the node would close it to them",
                f"set `{key}:` to a directory of its own, such as {path / 'dynomite-mp'}",
            )
        path.chmod(0o700)


def link_directory(link: Path, target: Path) -> None:
    """Make a symbolic link. A directory in its place is renamed, because it may have files of other programs."""
    make_private(link.parent, "runtime_dir")
    if os.path.realpath(link) == os.path.realpath(target):
        return
    if link.is_symlink():
        link.unlink()
    elif link.is_dir():
        link.rename(tempfile.mkdtemp(prefix=f"{link.name}.old-", dir=link.parent))
    link.symlink_to(target)


def _is_shared(path: Path, status: os.stat_result) -> bool:
    if status.st_mode & stat.S_ISVTX:
        with contextlib.suppress(FileNotFoundError):  # another program has just deleted its file
            return str(path) in SYSTEM_DIRECTORIES or any(one.lstat().st_uid != status.st_uid for one in path.iterdir())
        return True
    return str(path) in SYSTEM_DIRECTORIES
