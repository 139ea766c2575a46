"""The memory limit of this process's container or systemd unit. The kernel kills processes that exceed it."""

from pathlib import Path, PurePosixPath
from typing import Final

LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}  # cgroup v2 names no controller
UNLIMITED_BYTES: Final = 1 << 60  # cgroup v1 writes a huge number for no limit


def memory_limit_bytes(membership: Path = Path("/proc/self/cgroup"), mount: Path = Path("/sys/fs/cgroup")) -> int:
    """Return the lowest limit of the process's cgroup and its parents, or 0 if none can be read.

    A container may have its own cgroup mounted as the root, so that the other folders of the path are missing.
    """
    limits = []
    for line in _text(membership).splitlines():
        _, controller, path = line.split(":", 2)
        if controller in LIMIT_FILES:
            group = PurePosixPath(path.lstrip("/"))
            limits += [_text(mount / controller / one / LIMIT_FILES[controller]) for one in (group, *group.parents)]
    return min((int(text) for text in limits if text.isdecimal() and int(text) < UNLIMITED_BYTES), default=0)


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
