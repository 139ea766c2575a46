"""Splits a retrieval whose keys have several owners into one request per owner, and merges the replies in key order.

Invariant: if a part fails or returns keys that were not requested, its keys count as misses.
"""

from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcmp

from dynomite_mp.protocol.buffer cimport (
    Buf, buf_append, buf_free, buf_init, buf_len, buf_produce, buf_ptr, buf_reserve, buf_tail,
)
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport ArgWalk, RequestScan, Span
from dynomite_mp.protocol.memcache.replies cimport value_at
from dynomite_mp.protocol.memcache.words cimport WORD_ROOM, write_count, write_word
from dynomite_mp.protocol.redis.resp cimport walk_args, walk_next
from dynomite_mp.protocol.split_request cimport SPLIT_BUILT, SPLIT_NO_MEMORY, SPLIT_UNFIT, SplitRequest

cdef enum:
    SHARES_AT_ONCE = 8


cdef class Retrievals(SplitRequest):
    """One split retrieval. `build` may be called only once."""

    def __cinit__(self):
        buf_init(&self.texts)
        buf_init(&self.replies)

    def __dealloc__(self):
        buf_free(&self.texts)
        buf_free(&self.replies)
        free(self.shares)
        free(self.wanted)

    cdef int share_of(self, uint64_t group) noexcept nogil:
        cdef int i
        cdef Share* grown
        for i in range(self.waiting):
            if self.shares[i].group == group:
                return i
        if self.waiting % SHARES_AT_ONCE == 0:
            grown = <Share*>realloc(self.shares, (self.waiting + SHARES_AT_ONCE) * sizeof(Share))
            if grown == NULL:
                return -1
            self.shares = grown
        self.shares[self.waiting] = Share(group, 0, Span(0, 0), Span(0, 0), 0, False)
        self.waiting += 1
        return self.waiting - 1

    cdef int build(
        self, const char* p, const RequestScan* s, const CommandRow* row, const uint64_t* groups, size_t keys
    ) noexcept nogil:
        cdef ArgWalk walk
        cdef Span expiry = Span(0, 0)
        cdef Wanted* one
        cdef size_t i
        cdef int share
        cdef char* to
        if self.wanted != NULL or <int64_t>keys != s.argc + row.last_key:
            return SPLIT_UNFIT
        self.wanted = <Wanted*>malloc(keys * sizeof(Wanted))
        if self.wanted == NULL:
            return SPLIT_NO_MEMORY
        walk_args(&walk, p, s)
        walk_next(&walk, &self.wanted[0].key)
        for i in range(keys):
            walk_next(&walk, &self.wanted[i].key)
            share = self.wanted[i].share = self.share_of(groups[i])
            if share < 0:
                return SPLIT_NO_MEMORY
            self.shares[share].keys += 1
        cdef bint has_expiry = walk_next(&walk, &expiry)
        if buf_reserve(&self.texts, s.pos + self.waiting * (row.name_len + expiry.len + 3 * WORD_ROOM)) < 0:
            return SPLIT_NO_MEMORY
        for share in range(self.waiting):
            to = write_count(buf_tail(&self.texts), c"*", 1 + self.shares[share].keys + has_expiry)
            to = write_word(to, row.name, row.name_len)
            for i in range(keys):
                one = &self.wanted[i]
                if one.share == share:
                    to = write_word(to, p + one.key.off, one.key.len)
                    one.key.off = to - 2 - one.key.len - buf_ptr(&self.texts)
            if has_expiry:
                to = write_word(to, p + expiry.off, expiry.len)
            self.shares[share].request = Span(buf_len(&self.texts), to - buf_tail(&self.texts))
            buf_produce(&self.texts, to - buf_tail(&self.texts))
        self.count, self.parts, self.held_bytes = keys, self.waiting, buf_len(&self.texts)
        return SPLIT_BUILT

    cdef void part(self, int i, const char** p, size_t* n) noexcept nogil:
        p[0], n[0] = buf_ptr(&self.texts) + self.shares[i].request.off, self.shares[i].request.len

    cdef uint64_t group(self, int i) noexcept nogil:
        return self.shares[i].group

    cdef int accept(self, int i, const char* p, size_t n) noexcept nogil:
        if not self.shares[i].has_replied:
            self.shares[i].reply = Span(buf_len(&self.replies), n)
            if buf_append(&self.replies, p, n) < 0:
                return -1
            self.shares[i].has_replied = True
            self.held_bytes += n
            self.waiting -= 1
        return self.waiting == 0

    cdef int merge(self, Buf* out) noexcept nogil:
        cdef size_t i, size
        cdef Share* share
        cdef const char* p
        cdef Span key, wanted
        cdef int place
        if buf_reserve(out, buf_len(&self.replies) + 5) < 0:
            return -1
        for place in range(self.parts):
            self.shares[place].merged = 0
        for i in range(self.count):
            share, wanted = &self.shares[self.wanted[i].share], self.wanted[i].key
            p = buf_ptr(&self.replies) + share.reply.off + share.merged
            size = value_at(p, share.reply.len - share.merged, &key)
            if size and key.len == wanted.len and memcmp(p + key.off, buf_ptr(&self.texts) + wanted.off, key.len) == 0:
                buf_append(out, p, size)
                share.merged += size
        return buf_append(out, b"END\r\n", 5)
