"""Finds the io worker and the owners that serve a request's keys, and decides whether the request must be split.

This step comes between parsing and routing. It computes the token of the first key, the io worker that serves it, and
the conflict class of a write. Keys may travel together if one io worker serves them and they have the same owners in
every rack. This module neither sends nor splits requests.

Invariant: with the replication log, a request that names a key with an owner never stays at this node because of
another key's empty hash tag.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc

from dynomite_mp.membership.route cimport LEVEL_EACH_SAFE_QUORUM
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_LEADER, KEYS_NUMKEYS, KEYS_RANGE, SPLIT_NONE, SPLIT_PAIRS, CommandRow,
)
from dynomite_mp.protocol.frames cimport KeyWalk, RequestScan, Span
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY, E_SEVERAL_NODES
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath


cdef class Placing:
    def __cinit__(self, DataPath path, Owners owners):
        self.owners = owners
        self.protocol = path.protocol

    def __dealloc__(self):
        free(self.groups)

    cdef int place(self, const char* p, RequestScan* scan, const CommandRow* row, Place* place) except -2:
        """Set the token of the first key and the io worker that serves it. Return 0, SPLIT, or an error code.

        Keys may travel together if one io worker serves them and they have the same owners in every rack. After SPLIT,
        groups[:group_count] has a number for each key, and keys with equal numbers may travel together.
        """
        cdef Span key
        cdef int found = self.protocol.first_key(p, scan, row, &key)
        # With remote datacenters, each key of a write takes the route that it would take alone. Otherwise two writes of
        # one key could overtake each other there.
        cdef bint is_each = ((place.flags & WITH_LEVEL) >> LEVEL_SHIFT == LEVEL_EACH_SAFE_QUORUM or (
            self.owners.table.has_remote and row.access == ACCESS_WRITE and (row.split != SPLIT_NONE or row.is_planned)
            and not place.flags & WITH_FORWARD))
        if found < 0:
            if row.key_kind != KEYS_NUMKEYS or row.is_planned:
                return scan.error_code
            place.flags |= WITH_LOCAL_ONLY          # any datastore refuses this key count with its own error
            place.is_unowned = True
            return 0
        if found == 0:
            return 0
        cdef bint separates = (self.owners.is_logged and self.owners.has_tag and not self.owners.owns_empty_tags
                               and not place.flags & WITH_LOCAL_ONLY and self.mixes_local_keys(p, scan, row))
        cdef bint is_owned = self.owners.token(p + key.off, key.len, &place.token)
        # A transaction or script that starts with an owned key runs at its leader, with all its keys.
        if separates and row.split == SPLIT_NONE and not (self.owners.table.is_alone or (is_owned and row.is_planned)):
            return E_SEVERAL_NODES
        if not (is_owned or separates):
            place.is_unowned = True
            place.flags |= WITH_LOCAL_ONLY          # an empty hash tag stays at this node, as in Netflix Dynomite
        place.worker = self.owners.worker_of(place.token)
        if row.access == ACCESS_WRITE and (self.owners.is_logged or self.owners.compat.orders_writes()) and not (
                place.flags & (WITH_LOCAL_ONLY | WITH_FORWARD)):
            place.conflict = CONFLICT_LEADER          # a client's reads of the key wait for it, and it waits for them
        if row.key_kind == KEYS_RANGE and row.last_key == row.first_key:
            return 0
        if (row.access != ACCESS_WRITE and row.key_kind == KEYS_RANGE and row.first_key == 1 and row.last_key == -1
                and self.owners.table.is_node_rack and self.owners.worker_count == 1 and not (is_each or separates)):
            place.is_wide = place.has_several = scan.argc > 2   # all keys have the same owners: none is hashed
            return 0
        return self.place_each(p, scan, row, place, is_each, separates and row.split != SPLIT_NONE)

    cdef bint mixes_local_keys(self, const char* p, RequestScan* scan, const CommandRow* row) noexcept:
        """Return whether the request has both a key with an owner and one without."""
        cdef Span key
        cdef KeyWalk walk
        cdef int64_t index
        cdef bint has_owned = False, has_local = False
        if row.key_kind == KEYS_RANGE and row.last_key == row.first_key:
            return False
        if self.protocol.walk_keys(&walk, p, scan, row) < 0:
            return False
        while self.protocol.walk_key(&walk, &key, &index):
            if self.owners.has_empty_tag(p + key.off, key.len):
                has_local = True
            else:
                has_owned = True
        return has_owned and has_local

    cdef int place_each(self, const char* p, RequestScan* scan, const CommandRow* row, Place* place,
                        bint is_each, bint separates) except -2:
        cdef Span key
        cdef KeyWalk walk
        cdef int64_t index
        cdef uint64_t group
        cdef uint32_t token
        cdef bint is_split = False
        if self.protocol.walk_keys(&walk, p, scan, row) < 0:
            return scan.error_code
        self.group_count = 0
        while self.protocol.walk_key(&walk, &key, &index):
            self.owners.token(p + key.off, key.len, &token)
            place.has_several = place.has_several or token != place.token
            group = (self.owners.table.signature(token, is_each) * self.owners.worker_count
                     + self.owners.worker_of(token))
            if separates and self.owners.has_empty_tag(p + key.off, key.len):
                group = ~group
            if not self.add_group(group):
                return E_NO_MEMORY
            is_split = is_split or group != self.groups[0]
        # A script may use keys that it does not declare. Only EVAL and FCALL count their keys and have such names.
        place.is_wide = self.group_count > 1 or (
            self.owners.is_logged and row.key_kind == KEYS_NUMKEYS and row.name[0] in b"ef")
        if not is_split or place.flags & WITH_LOCAL_ONLY:
            return 0
        if row.split == SPLIT_NONE or (row.split == SPLIT_PAIRS and scan.argc % 2 == 0):
            return E_SEVERAL_NODES if row.split == SPLIT_NONE else 0
        return SPLIT

    cdef bint add_group(self, uint64_t group) noexcept:
        cdef uint64_t* grown
        if self.group_count == self.group_room:
            grown = <uint64_t*>realloc(self.groups, (2 * self.group_room + 16) * sizeof(uint64_t))
            if grown == NULL:
                return False
            self.groups = grown
            self.group_room = 2 * self.group_room + 16
        self.groups[self.group_count] = group
        self.group_count += 1
        return True
