# A hash as a head record and its parts. See hash_records.pyx.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dynomite_mp.disk.record_table cimport Entry
from dynomite_mp.disk.records cimport HashHead, Piece, Records
from dynomite_mp.protocol.buffer cimport Buf


cdef struct Field:
    Piece whole                 # as it is stored
    Piece name
    Piece value
    uint64_t order
    uint32_t part


cdef struct OpenHash:
    Entry* entry                # of the head
    Piece key
    HashHead head               # a copy, which close_hash stores


# Returns False if the key has another type, or is a DUMP payload that cannot be converted now.
cdef bint open_hash(Records records, Entry* entry, Piece key, OpenHash* hash) except -1
cdef int close_hash(Records records, OpenHash* hash) except -1
cdef bint has_room(Records records, const HashHead* head, size_t fields, size_t size) noexcept
cdef bint is_cheap(Records records, OpenHash* hash, Piece name, size_t request_size) except -1
# The pointers in `field` are valid until the hash is changed.
cdef bint find_field(Records records, OpenHash* hash, Piece name, Field* field) except -1
# A NULL value deletes the field. Returns whether the field existed.
cdef bint change_field(Records records, OpenHash* hash, Piece name, Piece value) except -1
# Appends a Field for each field of the hash, in the order of Redis.
cdef int all_fields(Records records, const Entry* entry, Buf* fields) except -1
# Adds the part with this field to the batch that Records.fetch reads.
cdef int want_field(Records records, const Entry* entry, Piece name) except -1
cdef bytes hash_dump(Records records, const Entry* entry)
