"""Tells the node while the store loads, dumps or writes back large values, during which it answers no request.

A connection asks for that with CLIENT CAPA. It then gets the size of the values before each such step, and a zero at
the end of the turn. workers/links/disk_notices.py is the other end.

Many small steps can take as long as a large one. So a long turn also reports that its steps go on.

heartbeat.pyx covers any step that uses the CPU. These notices also cover waits for the disk, and loads within a script.

Invariant: an endless script makes no progress, because only the stored values that it loads count.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dynomite_mp.datastore.disk_notices import notice
from dynomite_mp.disk.heartbeat import Heartbeat
from dynomite_mp.disk.session import Session
from dynomite_mp.disk.workbench import Workbench

END: Final = notice(0)
LARGE_BYTES: Final = 1 << 20
PROGRESS_S, PROGRESS_BYTES = 0.2, 200_000  # the node allows that time for that size
SCRIPT_CPU_US: Final = 3_000_000  # a script that has used more counts as endless


class LargeValues:
    def __init__(self, bench: Workbench) -> None:
        self._bench = bench
        self._listeners: set[int] = set()
        self._heartbeat = Heartbeat()
        self._is_repeating = False
        self._due_s = 0.0  # of the next notice of progress; 0 before the turn's first step

    def start_heartbeat(self, writer_thread: int) -> None:
        """Call this in the server's thread."""
        clocks = map(time.pthread_getcpuclockid, (threading.get_ident(), writer_thread))
        arguments = notice(PROGRESS_BYTES), *clocks, self._bench.pid, self._bench.scripts_fd, SCRIPT_CPU_US
        threading.Thread(target=self._heartbeat.run, args=arguments, daemon=True).start()

    def listen(self, session: Session) -> None:
        self._listeners.add(session.fd)
        self._heartbeat.set_listeners(self._listeners)

    def forget(self, session: Session) -> None:
        self._listeners.discard(session.fd)
        self._heartbeat.set_listeners(self._listeners)

    @contextmanager
    def repeating(self) -> Iterator[None]:
        """Count the block as a script's own work, because a loop could repeat it for ever."""
        self._is_repeating, began_ns = True, time.thread_time_ns()
        try:
            yield
        finally:
            self._is_repeating = False
            self._heartbeat.repeated_us += (time.thread_time_ns() - began_ns) // 1000

    def note(self, size_bytes: int) -> None:
        if self._is_repeating:
            return
        if size_bytes > LARGE_BYTES:
            self._heartbeat.send(notice(size_bytes))
        elif (now_s := time.monotonic()) > self._due_s and (size_bytes > 0 or not self._bench.is_paused):
            if self._due_s:
                self._heartbeat.send(notice(PROGRESS_BYTES))
            self._due_s = now_s + PROGRESS_S

    def end_turn(self) -> None:
        self._due_s = 0.0
        self._heartbeat.end_turn(END)
