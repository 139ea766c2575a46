"""Collects the requests of a node's clients, so that many share one entry of the log.

An entry costs nine wake-ups of processes on three racks, whatever it holds. If every request were sent at once, the
clients would split into groups that take turns, and each group would pay for its own entry.

    blind overwrite --> outbox and leader, at the end of the turn
    other request   --> waits for the next requests of the clients that are in flight --> Coordinator.submit_all

Invariants:
- with fewer than CLIENTS_LEAST clients, nothing waits;
- the requests of one client for one shard keep their order;
- a client never waits for the reply to a blind overwrite longer than its turn.
"""

from cpython.ref cimport Py_XDECREF
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.log.slices cimport Strings, bytes_of, copy_into

cdef enum:
    CLIENTS_LEAST = 16
    REQUESTS_MOST = 1024            # a larger batch saves nothing more
    BYTES_MOST = 262144
    # The wait for the replies to the last batch is twice the time that a batch takes, within these limits.
    REPLY_NS_LEAST = 3000000
    REPLY_NS_MOST = 10000000
    RETURN_NS = 1000000             # the longest wait for the clients that have got them


cdef class Gathered:
    """A client's request. Its coordinator passes it to Host.reply."""

    def __dealloc__(self):
        Py_XDECREF(self.text.owner)

    @property
    def command(self):
        return b"" if self.text.owner == NULL else bytes_of(&self.text)

    @command.setter
    def command(self, bytes command):
        self.set_text(command, len(command))

    cdef int set_text(self, const char* p, size_t n) except -1:
        self.drop_text()
        return copy_into(&self.text, p, n, False)

    cdef void drop_text(self) noexcept:
        Py_XDECREF(self.text.owner)
        self.text.owner, self.text.n = NULL, 0


cdef class Gathering:
    """`coordinators` are those of a LogNode."""

    def __init__(self, coordinators):
        self.overwrites, self.waiting = [], []
        self.connect(coordinators)

    def connect(self, coordinators):
        """Take other coordinators. Return the requests that wait, whose shards the caller must correct."""
        self.coordinators = list(coordinators)
        return self.overwrites + self.waiting

    cpdef int add(self, Gathered request, size_t client, bint is_alone) except -1:
        """Add a request. `client` tells clients apart; 0: unknown. `is_alone`: that client has no other unanswered
        request."""
        cdef bint is_same = client != 0 and client == self.last_client and not is_alone
        request.is_counted = not is_same
        self.last_client = client
        self.is_last_overwrite = request.is_overwrite and (
            is_alone or not self.waiting or (is_same and self.is_last_overwrite))
        if self.is_last_overwrite:
            self.overwrites.append(request)
        else:
            self.waiting.append(request)
            self.waiting_bytes += request.text.n
            self.waiting_clients += request.is_counted
        return 0

    cpdef void note_reply(self, Gathered request, uint64_t now_ns) noexcept:
        if request.is_counted:
            self.owed_clients -= 1
            self.answered_ns = now_ns
        if request.handed_ns > self.timed_ns:
            self.timed_ns, self.batch_ns = request.handed_ns, now_ns - request.handed_ns

    cpdef bint is_waiting(self) noexcept:
        """Return whether hand_over must be called again within a millisecond."""
        return len(self.waiting) > 0

    cpdef bint awaits_clients(self) noexcept:
        """Return whether a batch waits only for the next requests of clients that have been answered."""
        return self.owed_clients == 0 and len(self.waiting) > 0

    cpdef bint hand_over(self, uint64_t now_ns) except -1:
        """Give the coordinators what is due, at the end of a turn. Return whether they have something to send."""
        cdef bint has_overwrites = len(self.overwrites) > 0, is_due
        if has_overwrites:
            self.offer_overwrites()
        self.expected_clients = max(self.expected_clients, self.owed_clients + self.waiting_clients)
        is_due = len(self.waiting) > 0 and self.is_complete(now_ns)
        if is_due:
            self.handed_ns = now_ns
            self.submit_waiting()
        return has_overwrites or is_due

    cdef bint is_complete(self, uint64_t now_ns) noexcept:
        if self.expected_clients < CLIENTS_LEAST or 8 * self.waiting_clients >= 7 * self.expected_clients:
            return True
        if len(self.waiting) >= REQUESTS_MOST or self.waiting_bytes >= BYTES_MOST:
            return True
        if not self.owed_clients:
            return now_ns >= self.answered_ns + RETURN_NS
        return now_ns >= self.handed_ns + min(max(2 * self.batch_ns, <uint64_t>REPLY_NS_LEAST), <uint64_t>REPLY_NS_MOST)

    cdef int offer_overwrites(self) except -1:
        """Offer the gathered overwrites to the outboxes. Those that no outbox takes wait like any request, before the
        later requests of their clients."""
        cdef list offered = self.overwrites, left = [], requests
        cdef Gathered request
        cdef Py_ssize_t taken
        self.overwrites, self.is_last_overwrite = [], False
        for shard, requests in by_shard(offered).items():
            taken = self.coordinators[shard].take_overwrites(requests, commands_of(requests))
            for request in requests[:taken]:
                request.is_counted = False
            left += requests[taken:]
        for request in left:
            self.waiting_bytes += request.text.n
            self.waiting_clients += request.is_counted
        self.waiting[:0] = left
        return 0

    cdef int submit_waiting(self) except -1:
        """Submit the waiting requests. Neighbours of one kind go together. A write stays behind an earlier overwrite of
        any shard, because a coordinator makes it wait for the overwrites that have been acknowledged."""
        cdef list due = self.waiting, requests
        cdef Gathered first, request
        cdef Py_ssize_t start = 0, end
        self.expected_clients = self.owed_clients = self.owed_clients + self.waiting_clients
        self.waiting, self.waiting_clients, self.waiting_bytes = [], 0, 0
        for request in due:
            request.handed_ns = self.handed_ns
        while start < len(due):
            first, end = due[start], start + 1
            while end < len(due) and is_alike(first, <Gathered>due[end]):
                end += 1
            for shard, requests in by_shard(due[start:end]).items():
                self.coordinators[shard].submit_all(
                    requests, commands_of(requests), first.is_write, first.level, first.protocol)
            start = end
        return 0


cdef inline bint is_alike(Gathered one, Gathered other) noexcept:
    return (one.is_write == other.is_write and one.is_overwrite == other.is_overwrite and one.level == other.level
            and one.protocol == other.protocol)


cdef dict by_shard(list requests):
    cdef dict found = {}
    cdef list own = None
    cdef Gathered request, last = None
    for request in requests:
        if last is None or request.shard != last.shard:
            own = found.setdefault(request.shard, [])
        own.append(request)
        last = request
    return found


cdef Strings commands_of(list requests):
    """Return the requests' commands. Each has its token as its number, or -1 if it is no blind overwrite."""
    cdef Strings commands = Strings.__new__(Strings)
    cdef Gathered request
    for request in requests:
        commands.push(request.text, request.token if request.is_overwrite else -1)
    return commands
