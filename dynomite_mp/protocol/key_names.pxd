# Between the client's node and the datastore, a key of a database other than 0 has a prefix (head) with its database.
#
#     \xffdyno:db1:jobs        the key `jobs` of database 1; the number is one hexadecimal digit
#
# So logs, tables and repairs keep databases apart without knowing about them. All keys with one prefix share a token.
# No module of its own.

from libc.stdint cimport uint32_t
from libc.string cimport memcmp, memcpy

cdef enum:
    NAME_HEAD = 10                  # bytes
    NO_DATABASE = -1
    DATABASE_MARK = 0xDB5A17        # the low 24 bits of a database's token


cdef inline int database_named(const char* key, size_t n) noexcept nogil:
    if n < NAME_HEAD or memcmp(key, b"\xffdyno:db", 8) != 0 or key[9] != c":":
        return NO_DATABASE
    if c"0" <= key[8] <= c"9":
        return key[8] - c"0"
    return key[8] - c"a" + 10 if c"a" <= key[8] <= c"f" else NO_DATABASE


cdef inline void write_name_head(char* head, int database) noexcept nogil:
    memcpy(head, b"\xffdyno:db0:", NAME_HEAD)
    head[8] = c"0" + database if database < 10 else c"a" + database - 10


cdef inline uint32_t database_token(int database) noexcept nogil:
    # Reversing the number's bits spreads 1, 2, 3 ... evenly on the token ring. Requests without a key go to token 0.
    cdef uint32_t place = (database & 1) << 3 | (database & 2) << 1 | (database & 4) >> 1 | (database & 8) >> 3
    return place << 28 | DATABASE_MARK if database else 0


cdef inline bint may_name_database(uint32_t token) noexcept nogil:
    # False means that every key with this token belongs to database 0.
    return token & 0xFFFFFF == DATABASE_MARK
