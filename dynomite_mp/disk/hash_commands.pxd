# Commands on hashes, executed on the records. See hash_commands.pyx.
from dynomite_mp.disk.records cimport Records
from dynomite_mp.protocol.frames cimport RequestScan


# Adds the parts that the request needs to the batch that Records.fetch reads. Returns True if the key's own record has
# to be read first.
cdef bint want_fields(Records records, const char* p, RequestScan* scan, int database) except -1
