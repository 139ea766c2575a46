"""The monotonic clock and the wall clock, for compiled modules. Python code uses the time module.

They are the system's clocks unless hold() freezes them: in simulated time, C and Python must see the same time.

Invariant: both clocks are held, or neither is.
"""

from libc.stdint cimport uint64_t
from posix.time cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_gettime, clockid_t, timespec

cdef uint64_t held_monotonic_ns = 0
cdef uint64_t held_unix_ns = 0
cdef bint is_held = False


cdef inline uint64_t read_system(clockid_t clock) noexcept nogil:
    cdef timespec ts
    clock_gettime(clock, &ts)
    return <uint64_t>ts.tv_sec * 1000000000 + <uint64_t>ts.tv_nsec


cdef uint64_t monotonic_ns() noexcept nogil:
    return held_monotonic_ns if is_held else read_system(CLOCK_MONOTONIC)


cdef uint64_t unix_ns() noexcept nogil:
    return held_unix_ns if is_held else read_system(CLOCK_REALTIME)


def hold(uint64_t steady_ns, uint64_t wall_ns):
    global held_monotonic_ns, held_unix_ns, is_held
    held_monotonic_ns, held_unix_ns, is_held = steady_ns, wall_ns, True


def release():
    global is_held
    is_held = False
