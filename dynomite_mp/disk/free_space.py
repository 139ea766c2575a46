"""Rules about free disk space: when writes are refused, and how the store waits if it cannot even start."""

import errno
import logging
import os
import shutil
import time
from pathlib import Path
from typing import Final

log = logging.getLogger("dynomite_mp.disk")

MARGIN_LEAST, MARGIN_MOST = 16 << 20, 512 << 20
FULL: Final = (errno.ENOSPC, errno.EDQUOT)
LOOK_S: Final = 0.25
RETRY_S: Final = 15


def margin_bytes(directory: Path) -> int:
    """Return the space that client writes must leave free, so that checkpoints and compactions can finish."""
    return max(MARGIN_LEAST, min(shutil.disk_usage(directory).total // 20, MARGIN_MOST))


def spare_bytes(directory: Path) -> int:
    """Return the free space beyond the margin. It is negative if less than the margin is free."""
    return shutil.disk_usage(directory).free - margin_bytes(directory)


def shortage(directory: Path, needed_bytes: int = 0) -> str:
    """Return why this many more bytes may not be written, or "" if they may."""
    if (spare := spare_bytes(directory)) >= needed_bytes:
        return ""
    too_little = margin_bytes(directory) + (needed_bytes if spare >= 0 else 0)
    return f"less than {-(-too_little >> 20)} MiB are free in {directory}; free some space or enlarge the disk"


def is_disk_full(problem: BaseException) -> bool:
    """Tell whether an error means a full disk. Engines have their own classes, but most quote the system's text."""
    return any(os.strerror(number) in str(problem) for number in FULL)


def wait_for_margin(directory: Path, why: str) -> None:
    """Block until the margin is free."""
    if spare_bytes(directory) < 0:
        log.error("%s; waiting for free space in %s", why, directory)
    while spare_bytes(directory) < 0:
        time.sleep(LOOK_S)


def wait_for_more(directory: Path, why: str) -> None:
    """Block until some space has been freed, or for RETRY_S: a quota does not show in the free space."""
    wanted_bytes, due_s = spare_bytes(directory) + (1 << 20), time.monotonic() + RETRY_S
    log.error("%s; waiting for free space in %s", why, directory)
    while spare_bytes(directory) < wanted_bytes and time.monotonic() < due_s:
        time.sleep(LOOK_S)
