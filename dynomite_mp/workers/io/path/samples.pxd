# Declarations of samples.pyx: records each command's latency, and a sample of the keys, in the counter slab.
from libc.stdint cimport uint16_t, uint64_t

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.links.hooks cimport DataPath


cdef void time_command(SlabWriter slab, uint16_t command, uint64_t latency_ns) noexcept
cdef void prepare_sample(DataPath path, const char* p, RequestScan* scan, const CommandRow* row, int database) noexcept
cdef void count_for_sample(DataPath path) noexcept
