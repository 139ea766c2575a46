"""Lists of byte strings, keys and writes that need no Python object for each item.

An item is a slice of a bytes object, such as a frame, an entry or a datastore's reply, and keeps that object alive.
Compiled code walks the slices. Python code reads the same lists as sequences, and gets objects only then.

Invariant: the bytes that a slice points to never change.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Realloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_XDECREF, Py_XINCREF
from libc.stdint cimport INT64_MAX, int64_t, uint32_t
from libc.string cimport memcmp, memcpy

cdef extern from "Python.h":
    Py_hash_t keyed_hash "PyHash_GetFuncDef()->hash"(const void* p, Py_ssize_t n)   # clients cannot make it collide

cdef enum:
    CHUNK_BYTES = 16384
    UNINDEXED_MOST = 8              # so few keys are compared one by one

# Short strings share chunks. Keys have their own, because they are kept for seconds and must not keep values alive.
cdef list CHUNKS = [None, None]
cdef size_t[2] CHUNK_USED = [CHUNK_BYTES, CHUNK_BYTES]


cdef int copy_into(Slice* item, const char* p, size_t n, bint is_key) except -1:
    """Make `item` a copy of these bytes. The caller owns its reference."""
    cdef bytes owner
    cdef size_t start = 0
    if n > CHUNK_BYTES // 8:
        owner = PyBytes_FromStringAndSize(NULL, n)
    else:
        if CHUNK_USED[is_key] + n >= CHUNK_BYTES:
            CHUNKS[is_key], CHUNK_USED[is_key] = PyBytes_FromStringAndSize(NULL, CHUNK_BYTES), 0
        owner, start = CHUNKS[is_key], CHUNK_USED[is_key]
        CHUNK_USED[is_key] += n
    memcpy(<char*>owner + start, p, n)
    item.owner, item.p, item.n = <PyObject*>owner, <char*>owner + start, n
    Py_XINCREF(item.owner)
    return 0


cdef bytes bytes_of(const Slice* item):
    return <bytes>item.owner if item.n == <size_t>len(<bytes>item.owner) else item.p[:item.n]


cdef inline bytes exact(string):
    return <bytes>string if type(string) is bytes else bytes(memoryview(string))


cdef class Slices:
    def __cinit__(self):
        self.slices, self.room = self.first, 4

    def __dealloc__(self):
        cdef Py_ssize_t at
        for at in range(self.used):
            Py_XDECREF(self.slices[at].owner)
        if self.slices != self.first:
            PyMem_Free(self.slices)

    cdef int reserve(self, Py_ssize_t count) except -1:
        cdef Slice* grown
        cdef Py_ssize_t room = max(2 * self.room, 16, self.used + count)
        if self.used + count > self.room:
            grown = <Slice*>PyMem_Realloc(NULL if self.slices == self.first else self.slices, room * sizeof(Slice))
            if grown == NULL:
                raise MemoryError
            if self.slices == self.first:
                memcpy(grown, self.first, sizeof(self.first))
            self.slices, self.room = grown, room
        return 0

    cdef int push_range(self, Slices other, Py_ssize_t start, Py_ssize_t end) except -1:
        cdef Py_ssize_t at
        start, end = max(start, 0), min(end, other.used)
        self.reserve(end - start)
        for at in range(start, end):
            self.push(other.slices[at], other.slices[at].number)
        return 0

    cdef object item(self, Py_ssize_t at):
        return bytes_of(&self.slices[at])

    cdef list listed(self):
        return [self.item(at) for at in range(self.used)]

    def __len__(self):
        return self.used

    def __iter__(self):
        return iter(self.listed())

    def __getitem__(self, index):
        places = range(len(self))[index]
        return self.listed()[index] if isinstance(places, range) else self.item(places)

    def __eq__(self, other):
        return isinstance(other, (Slices, list, tuple)) and self.listed() == list(other)

    def __repr__(self):
        return repr(self.listed())


cdef class Strings(Slices):
    """Byte strings, each with a number."""

    cpdef append(self, string, int64_t number=0):
        cdef bytes whole = exact(string)
        self.push(slice_of(whole), number)

    cpdef extend(self, strings):
        if isinstance(strings, Strings):
            self.push_range(strings, 0, (<Strings>strings).used)
        else:
            for string in strings:
                self.append(string)

    cpdef Strings part(self, Py_ssize_t start, Py_ssize_t end):
        """Return the strings from `start` to `end`. The result may be this list itself, so it must not be changed."""
        if start <= 0 and end >= self.used:
            return self
        cdef Strings found = Strings.__new__(Strings)
        found.push_range(self, start, end)
        return found

    cpdef bytes string(self, Py_ssize_t at):
        if not 0 <= at < self.used:
            raise IndexError(at)
        return bytes_of(&self.slices[at])

    cpdef int64_t number(self, Py_ssize_t at) except? -2:
        if not 0 <= at < self.used:
            raise IndexError(at)
        return self.slices[at].number


cpdef Strings as_strings(strings):
    cdef Strings found
    if isinstance(strings, Strings):
        return <Strings>strings
    found = Strings.__new__(Strings)
    found.extend(strings)
    return found


cdef class Keys(Strings):
    """Distinct keys in the order in which they were added. The hash table is built when it is first needed."""

    def __dealloc__(self):
        PyMem_Free(self.buckets)

    cdef Bucket* bucket_of(self, const char* p, size_t n) noexcept:
        """Return the key's bucket, or the empty one that it would get."""
        cdef uint32_t digest = <uint32_t>keyed_hash(p, n)
        cdef size_t at = digest & self.mask
        while self.buckets[at].place and not (
                self.buckets[at].hash == digest and is_equal(&self.slices[self.buckets[at].place - 1], p, n)):
            at = (at + 1) & self.mask
        self.buckets[at].hash = digest
        return &self.buckets[at]

    cdef int index_all(self) except -1:
        """Add all keys to the hash table, and leave room for one more."""
        cdef size_t mask = 63, old, at
        cdef Bucket* grown
        if 2 * <size_t>self.used > self.mask:
            while 2 * <size_t>self.room > mask:
                mask = 2 * mask + 1
            grown = <Bucket*>PyMem_Calloc(mask + 1, sizeof(Bucket))
            if grown == NULL:
                raise MemoryError
            for old in range(self.mask + 1 if self.buckets != NULL else 0):
                if self.buckets[old].place:
                    at = self.buckets[old].hash & mask
                    while grown[at].place:
                        at = (at + 1) & mask
                    grown[at] = self.buckets[old]
            PyMem_Free(self.buckets)
            self.buckets, self.mask = grown, mask
        while self.indexed < self.used:
            self.bucket_of(self.slices[self.indexed].p, self.slices[self.indexed].n).place = self.indexed + 1
            self.indexed += 1
        return 0

    cdef Py_ssize_t find(self, const char* p, size_t n) except -2:
        """Return the key's place, or -1."""
        cdef Py_ssize_t at
        if self.used > UNINDEXED_MOST:
            self.index_all()
            return <Py_ssize_t>self.bucket_of(p, n).place - 1
        for at in range(self.used):
            if is_equal(&self.slices[at], p, n):
                return at
        return -1

    cdef Py_ssize_t put(self, Slice key, int64_t number, bint is_copied) except -1:
        """Return the key's place. Only a new key gets the number."""
        cdef Bucket* bucket = NULL
        cdef Py_ssize_t at
        if self.used > UNINDEXED_MOST:
            self.index_all()
            bucket = self.bucket_of(key.p, key.n)
        at = self.find(key.p, key.n) if bucket == NULL else <Py_ssize_t>bucket.place - 1
        if at >= 0:
            return at
        if is_copied:
            copy_into(&key, key.p, key.n, True)
        self.push(key, number)
        if is_copied:
            Py_XDECREF(key.owner)
        if bucket != NULL:
            bucket.place = self.indexed = self.used
        return self.used - 1

    cpdef add(self, bytes key):
        self.put(slice_of(key), 0, False)

    cpdef update(self, keys, int64_t number=0):
        """Add copies of the keys, so that their commands can be freed. Each of them gets the number."""
        cdef Strings given = as_strings(keys)
        cdef Py_ssize_t at, place
        self.reserve(given.used)
        for at in range(given.used):
            place = self.put(given.slices[at], number, True)
            self.slices[place].number = number

    cpdef bint has(self, bytes key) except -1:
        return self.find(key, len(key)) >= 0

    cpdef list among(self, keys):
        """Return those of the keys that it has, each with its number."""
        cdef Strings given = as_strings(keys)
        cdef list found = []
        cdef Py_ssize_t at, place
        for at in range(given.used if self.used else 0):
            place = self.find(given.slices[at].p, given.slices[at].n)
            if place >= 0:
                found.append((bytes_of(&given.slices[at]), self.slices[place].number))
        return found

    def __contains__(self, key):
        return self.has(key)


cdef inline bint is_equal(const Slice* one, const char* p, size_t n) noexcept:
    return one.n == n and memcmp(one.p, p, n) == 0


cdef class Deadlines(Keys):
    """Keys, each with its deadline as its number. They are encoded as a map."""

    def items(self):
        return [(self.item(at), self.slices[at].number) for at in range(self.used)]


cdef class Writes(Slices):
    """Each write is the slices of its command, its expected reply and its keys; see next_write."""

    cdef int begin(self, int kind, int64_t database, Py_ssize_t key_count, Slice command, Slice expected,
                   int64_t deadline) except -1:
        """Begin a write. The caller pushes the keys next."""
        if not (0 <= kind < 256 and 0 <= database < 1 << 23):
            raise ValueError(f"a write has the kind {kind} and the database {database}")
        self.push(command, kind | key_count << 8 | database << 40)
        self.push(expected, deadline)
        self.count += 1
        self.has_keyless |= key_count == 0
        self.has_commandless |= command.n == 0
        return 0

    cdef int push_write(self, const WriteView* write) except -1:
        """Take a write of another list."""
        cdef Py_ssize_t at
        self.begin(write.kind, write.database, write.key_count, write.command[0], write.expected[0], write.deadline)
        for at in range(write.key_count):
            self.push(write.keys[at], 0)
        return 0

    cpdef append(self, write, int64_t number=0):
        """Append a write, and give its keys the number."""
        cdef Py_ssize_t at
        kind, database, names, given, reply, deadline = write
        cdef bytes command = exact(given), expected = exact(reply)
        cdef Strings keys = as_strings(names)
        self.begin(kind, database, keys.used, slice_of(command), slice_of(expected), min(deadline, <object>INT64_MAX))
        for at in range(keys.used):
            self.push(keys.slices[at], number)

    cpdef extend(self, writes):
        cdef Writes other
        if type(writes) is not Writes:
            for write in writes:
                self.append(write)
            return
        other = <Writes>writes
        self.push_range(other, 0, other.used)
        self.count += other.count
        self.has_keyless |= other.has_keyless
        self.has_commandless |= other.has_commandless

    cpdef Strings keys_of(self, int kind):
        """Return the keys of the writes of that kind."""
        cdef Strings found = Strings.__new__(Strings)
        cdef WriteView write
        cdef Py_ssize_t at = 0
        while next_write(self, &at, &write):
            if write.kind == kind:
                found.push_range(self, at - write.key_count, at)
        return found

    cdef object item(self, Py_ssize_t index):
        cdef WriteView write
        cdef Py_ssize_t at = 0
        while next_write(self, &at, &write) and index:
            index -= 1
        return tuple_of(&write)

    cdef list listed(self):
        cdef list found = []
        cdef WriteView write
        cdef Py_ssize_t at = 0
        while next_write(self, &at, &write):
            found.append(tuple_of(&write))
        return found

    def __len__(self):
        return self.count


cdef tuple tuple_of(const WriteView* write):
    keys = tuple([bytes_of(&write.keys[at]) for at in range(write.key_count)])
    return write.kind, write.database, keys, bytes_of(write.command), bytes_of(write.expected), write.deadline


cpdef Writes as_writes(writes):
    cdef Writes found
    if type(writes) is Writes:
        return <Writes>writes
    found = Writes.__new__(Writes)
    found.extend(writes)
    return found
