# Writes that were noted, but have changed nothing. See refused_writes.pyx.
from libc.stdint cimport uint64_t

from dynomite_mp.cluster.replicas.write_table cimport WriteId, WriteTable


# The datastore has refused the write: when it comes again it is new.
cdef void take_back(WriteTable table, uint64_t hash, const WriteId* id) noexcept nogil
# It has refused a published or copied value: the writes that came with it are known, and are not there.
cdef void lacks_value(WriteTable table, uint64_t hash) noexcept nogil
# It was executed, and has changed nothing: it is not to be executed again.
cdef void leave_out(WriteTable table, uint64_t hash, const WriteId* id) noexcept nogil

# A script has written a key that it had not named, in the place that its stamp says.
cdef void take_in(WriteTable table, uint64_t hash, const WriteId* id, uint64_t stamp) noexcept nogil
