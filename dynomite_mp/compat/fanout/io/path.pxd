# Declarations of path.pyx: fan-out's part of an io worker's data path.
cimport cython

from dynomite_mp.compat.fanout.io.missed_writes cimport MissedWrites
from dynomite_mp.compat.fanout.io.outcomes cimport Outcomes
from dynomite_mp.compat.fanout.io.plans cimport Plans
from dynomite_mp.compat.fanout.io.primary cimport Primary
from dynomite_mp.compat.fanout.io.timestamps cimport Timestamps
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.workers.io.path.compat_hooks cimport CompatHooks
from dynomite_mp.workers.io.path.request_path cimport RequestPath


@cython.final
cdef class FanoutPath(CompatHooks):
    cdef RequestPath path
    cdef readonly State state
    cdef readonly Timestamps timestamps
    cdef readonly MissedWrites missed
    cdef readonly Primary primary
    cdef Outcomes outcomes
    cdef Plans plans
    cdef Buf absolute               # the write at hand, with its expiry made absolute
