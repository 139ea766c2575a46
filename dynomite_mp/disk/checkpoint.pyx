"""A copy of the changes that one checkpoint writes to the engine.

Clients wait while a checkpoint is filled, so filling only copies bytes. The writer thread sorts the changes and creates
the Python objects.
"""

cimport cython
from libc.stdint cimport int64_t, uint8_t
from libc.stdlib cimport qsort
from libc.string cimport memcmp, memcpy, memset

from dynomite_mp.disk.record_table cimport ROW_BYTES
from dynomite_mp.protocol.buffer cimport buf_append, buf_free, buf_len, buf_ptr


cdef int by_row(const void* left, const void* right) noexcept nogil:
    """Order changes by row. For the same row, a value sorts before a removal."""
    return memcmp(left, right, LISTED_BYTES + 2)


@cython.final
cdef class Checkpoint:
    def __dealloc__(self):
        buf_free(&self.changes)
        buf_free(&self.values)

    cdef int add(self, const char* row, size_t row_size, const char* value, size_t size) except -1:
        """Add a change. A NULL value deletes the row."""
        cdef Change change
        assert row_size <= LISTED_BYTES
        memset(&change, 0, sizeof(Change))
        memcpy(change.row, row, row_size)
        change.row_size, change.is_removal = row_size, value == NULL
        change.size, change.at = size, buf_len(&self.values)
        if buf_append(&self.changes, <char*>&change, sizeof(Change)) < 0 or buf_append(&self.values, value, size) < 0:
            raise MemoryError
        return 0

    cdef int add_listed(self, const char* row, int64_t expires_ms, bint is_there) except -1:
        cdef uint8_t[LISTED_BYTES] listed
        cdef int place
        listed[0] = 255
        for place in range(8):
            listed[8 - place] = <uint8_t>(expires_ms >> 8 * place)
        memcpy(listed + 9, row, ROW_BYTES)
        if is_there and not 0 < self.first_expiry_ms < expires_ms:
            self.first_expiry_ms = expires_ms
        return self.add(<char*>listed, LISTED_BYTES, row if is_there else NULL, 0)

    def remove(self, rows):
        cdef bytes row
        for row in rows:
            self.add(row, len(row), NULL, 0)

    def __iter__(self):
        cdef Change* changes = <Change*>buf_ptr(&self.changes)
        cdef size_t at, count = buf_len(&self.changes) // sizeof(Change)
        cdef Change* one
        if count:
            with nogil:
                qsort(changes, count, sizeof(Change), by_row)
        for at in range(count):
            one = &changes[at]
            if not at or memcmp(one, one - 1, LISTED_BYTES + 1):
                value = buf_ptr(&self.values)[one.at:one.at + one.size] if one.size else b""
                yield (<char*>one.row)[:one.row_size], None if one.is_removal else value
