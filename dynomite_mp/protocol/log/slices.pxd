# Lists of byte strings, keys and writes that need no Python object for each item. See slices.pyx.
cimport cython
from cpython.object cimport PyObject
from cpython.ref cimport Py_XINCREF
from libc.stdint cimport int64_t, uint32_t


cdef struct Slice:
    PyObject* owner                 # the bytes object that `p` points into
    const char* p
    size_t n
    int64_t number                  # its meaning depends on the list


cdef struct Bucket:
    uint32_t hash
    uint32_t place                  # of the key, plus 1; 0: empty


cdef struct WriteView:              # see entries.Write; valid until its list grows
    int kind
    int database
    int64_t deadline
    Py_ssize_t key_count
    Slice* keys
    Slice* command
    Slice* expected


cdef class Slices:
    cdef Slice* slices
    cdef Py_ssize_t used, room
    cdef readonly size_t size_bytes
    cdef Slice[4] first             # a short list needs no allocation

    @cython.final
    cdef inline int push(self, Slice item, int64_t number) except -1:
        if self.used == self.room:
            self.reserve(1)
        cdef Slice* added = self.slices + self.used
        added.owner, added.p, added.n, added.number = item.owner, item.p, item.n, number
        Py_XINCREF(item.owner)
        self.used += 1
        self.size_bytes += item.n
        return 0

    cdef int reserve(self, Py_ssize_t count) except -1
    cdef int push_range(self, Slices other, Py_ssize_t start, Py_ssize_t end) except -1
    cdef object item(self, Py_ssize_t at)
    cdef list listed(self)


cdef class Strings(Slices):
    cpdef append(self, string, int64_t number=*)
    cpdef extend(self, strings)
    cpdef Strings part(self, Py_ssize_t start, Py_ssize_t end)
    cpdef bytes string(self, Py_ssize_t at)
    cpdef int64_t number(self, Py_ssize_t at) except? -2


cdef class Keys(Strings):
    cdef Bucket* buckets
    cdef size_t mask
    cdef Py_ssize_t indexed

    cdef Bucket* bucket_of(self, const char* p, size_t n) noexcept
    cdef int index_all(self) except -1
    cdef Py_ssize_t find(self, const char* p, size_t n) except -2
    cdef Py_ssize_t put(self, Slice key, int64_t number, bint is_copied) except -1
    cpdef add(self, bytes key)
    cpdef update(self, keys, int64_t number=*)
    cpdef bint has(self, bytes key) except -1
    cpdef list among(self, keys)


@cython.final
cdef class Deadlines(Keys):
    pass


@cython.final
cdef class Writes(Slices):
    cdef Py_ssize_t count
    cdef readonly bint has_keyless      # a write names no key
    cdef readonly bint has_commandless  # a write has no command

    cdef int begin(self, int kind, int64_t database, Py_ssize_t key_count, Slice command, Slice expected,
                   int64_t deadline) except -1
    cdef int push_write(self, const WriteView* write) except -1
    cpdef append(self, write, int64_t number=*)
    cpdef extend(self, writes)
    cpdef Strings keys_of(self, int kind)


cdef inline Slice slice_of(bytes whole) noexcept:
    """The caller keeps `whole` alive until a list has taken the slice."""
    return Slice(<PyObject*>whole, <const char*>whole, len(whole), 0)


cdef inline Slice part_of(const Slice* whole, size_t start, size_t n) noexcept:
    return Slice(whole.owner, whole.p + start, n, 0)


cdef inline bint next_write(Writes writes, Py_ssize_t* at, WriteView* write) noexcept:
    """Walk the writes; `at` starts as 0."""
    cdef Slice* head = writes.slices + at[0]
    if at[0] >= writes.used:
        return False
    write.kind, write.key_count, write.database = head.number & 0xff, <uint32_t>(head.number >> 8), head.number >> 40
    write.command, write.expected, write.keys, write.deadline = head, head + 1, head + 2, head[1].number
    at[0] += 2 + write.key_count
    return True


cdef bytes bytes_of(const Slice* item)
cdef int copy_into(Slice* item, const char* p, size_t n, bint is_key) except -1
cdef tuple tuple_of(const WriteView* write)
cpdef Strings as_strings(strings)
cpdef Writes as_writes(writes)
