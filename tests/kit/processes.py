"""Finds the processes of a node by the files that they hold open."""

import contextlib
import os

import psutil


def open_paths(pid: int) -> set[str]:
    """Targets of the open descriptors of a process; none when it is gone."""
    found = set()
    with contextlib.suppress(OSError):
        for fd in os.listdir(f"/proc/{pid}/fd"):  # noqa: PTH208, a Path each is most of the work
            with contextlib.suppress(OSError):
                found.add(os.readlink(f"/proc/{pid}/fd/{fd}"))  # noqa: PTH115
    return found


def holders(locks: set[str]) -> list[psutil.Process]:
    """Other processes that hold one of these lock files open."""
    found = []
    for pid in psutil.pids():
        if pid != os.getpid() and not locks.isdisjoint(open_paths(pid)):
            with contextlib.suppress(psutil.NoSuchProcess):
                found.append(psutil.Process(pid))
    return found


def has_ended(process: psutil.Process) -> bool:
    """An orphan may wait for seconds until it is collected; by then its last thread has closed all that it had."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    except psutil.NoSuchProcess:
        return True
