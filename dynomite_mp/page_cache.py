"""Tells whether the writes that a process has not synced have outlived it.

They are in the page cache of their file system, which outlives a killed process. It ends with the machine. It also ends
when a failed disk is unmounted, and the files may then look intact without their last writes.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
SYSFS: Final = Path("/sys")


def identity(directory: Path) -> bytes:
    """Return the machine's boot id, and a number for this mount of the directory's file system if Linux has one.

    ext4, XFS and F2FS get a new folder in sysfs for each mount of a device. A bind mount keeps that folder, so the
    restart of a container changes nothing. The mount id would change then.
    """
    number = directory.stat().st_dev
    link = SYSFS / f"dev/block/{os.major(number)}:{os.minor(number)}"
    for kind in ("ext4", "xfs", "f2fs"):
        with suppress(OSError):  # it is of another kind, or sysfs is hidden
            mount = (SYSFS / "fs" / kind / link.readlink().name).stat().st_ino
            return BOOT_ID.read_bytes() + b"%d\n" % mount
    return BOOT_ID.read_bytes()


def has_ended(stored: bytes, directory: Path) -> bool:
    """Whether the page cache with the identity `stored` is gone. Earlier releases stored only the boot id."""
    return stored not in (identity(directory), BOOT_ID.read_bytes())
