"""Tells the node that the store is working during a long turn, whatever the slow step is.

A thread compares the CPU time of the store's threads and of the helper Valkey at short intervals. It runs without the
GIL, because one copy of a large value, or one call of an engine, can hold the GIL for seconds.

Invariant: a heartbeat shows that CPU time was spent outside a long script. So there is none for an endless script, a
stopped process or a hung disk. Any other endless loop gets heartbeats for BEATS_MOST intervals.
The store's work in a script's pauses counts too, until the script itself has used `script_cpu_us`. The time
that the helper Valkey spends on loading keys is the store's work, because the script would not need it in Redis.
The time that the store spends on a call that a script repeats is the script's.
"""

cimport cython
from cpython.pythread cimport WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_release_lock
from libc.stdint cimport int64_t, uint64_t
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec
from posix.types cimport clockid_t, pid_t
from posix.unistd cimport pread, usleep, write

from dynomite_mp.disk.records cimport must_append
from dynomite_mp.protocol.buffer cimport buf_clear, buf_len, buf_ptr


cdef extern from "<time.h>" nogil:
    int clock_getcpuclockid(pid_t pid, clockid_t* clock)

cdef extern from "<sys/socket.h>" nogil:
    enum: SHUT_RDWR
    int shutdown(int fd, int how)

cdef enum:
    BEAT_US = 100000
    BEATS_FROM = 3              # intervals; an idle turn is shorter
    BEATS_MOST = 600
    WORKING_SHARE = 10          # of one core, as a divisor; polling, and waiting for the GIL, use less

cdef struct ScriptCounters:     # see workbench_module.c
    uint64_t scripts
    int64_t loading_ns


cdef int64_t clock_us(clockid_t clock) noexcept nogil:
    cdef timespec now
    return 0 if clock_gettime(clock, &now) else now.tv_sec * <int64_t>1000000 + now.tv_nsec // 1000


@cython.final
cdef class Heartbeat:
    def __cinit__(self):
        self.lock = PyThread_allocate_lock()
        if self.lock == NULL:
            raise MemoryError

    def set_listeners(self, fds):
        cdef int fd
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        try:
            buf_clear(&self.fds)
            for fd in fds:
                must_append(&self.fds, &fd, sizeof(fd))
        finally:
            PyThread_release_lock(self.lock)

    def send(self, bytes line):
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        self.send_locked(line, len(line))
        PyThread_release_lock(self.lock)

    def end_turn(self, bytes line):
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        if self.has_sent:
            self.send_locked(line, len(line))
        self.intervals, self.has_sent = 0, False
        PyThread_release_lock(self.lock)

    cdef void send_locked(self, const char* line, ssize_t size) noexcept nogil:
        """Disconnect a listener whose socket is full, so that it cannot miss the end of a wait."""
        cdef const int* fds = <const int*>buf_ptr(&self.fds)
        cdef size_t at
        self.has_sent = True
        for at in range(buf_len(&self.fds) // sizeof(int)):
            if write(fds[at], line, size) != size:
                shutdown(fds[at], SHUT_RDWR)

    def run(self, bytes line, clockid_t server, clockid_t writer, pid_t bench_pid, int scripts_fd,
            int64_t script_cpu_us):
        cdef const char* text = line
        cdef ssize_t size = len(line)
        cdef clockid_t bench
        cdef int64_t own_us = 0, bench_us = 0, now_us = 0, script_began_us = 0
        cdef int64_t own_before_us, bench_before_us, before_us, work_us
        cdef uint64_t scripts_before
        cdef ScriptCounters counters = ScriptCounters(0, 0)
        cdef bint is_working
        if clock_getcpuclockid(bench_pid, &bench):
            raise OSError("the CPU time of the workbench cannot be read")
        with nogil:
            while True:
                usleep(BEAT_US)
                own_before_us, bench_before_us, before_us, scripts_before = own_us, bench_us, now_us, counters.scripts
                if pread(scripts_fd, &counters, sizeof(counters), 0) <= 0:
                    continue
                own_us = clock_us(server) + clock_us(writer) + counters.loading_ns // 1000 - self.repeated_us
                bench_us = clock_us(bench) - counters.loading_ns // 1000 + self.repeated_us
                now_us, work_us = clock_us(CLOCK_MONOTONIC), own_us - own_before_us
                if not (counters.scripts & 1 and counters.scripts == scripts_before):
                    script_began_us, work_us = bench_us, work_us + bench_us - bench_before_us
                elif bench_us - script_began_us > script_cpu_us:
                    work_us = 0
                is_working = WORKING_SHARE * work_us > now_us - before_us
                PyThread_acquire_lock(self.lock, WAIT_LOCK)
                if is_working and BEATS_FROM <= self.intervals < BEATS_MOST:
                    self.send_locked(text, size)
                self.intervals += 1
                PyThread_release_lock(self.lock)
