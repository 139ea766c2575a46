"""Processes that stall.

kill() returns when SIGSTOP is queued for one thread. Until that thread gets a core the others go on: on a busy machine
memcached answers four of ten gets that are sent behind the signal.
"""

import contextlib
import os
import signal
from pathlib import Path

from tests.kit.nodes import wait_for

AT_REST = "TtZXD"  # stopped, ended, or held in the kernel, as a parent is whose child was stopped before its exec


def _states(pid: int) -> set[str]:
    found = set()
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found.add((thread / "stat").read_text().rpartition(") ")[2][0])
    return found


def await_frozen(*pids: int) -> None:
    """They have been sent SIGSTOP; returns when none of their threads runs any more."""
    wait_for(lambda: all(_states(pid) <= set(AT_REST) for pid in pids), 30, f"{pids} to stall", poll_s=0.001)


def freeze(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    await_frozen(pid)
