"""Keeps a new primary from executing writes before it has the last effects of the former one.

A node that stops closes each incoming connection as soon as that one is idle. So some coordinators turn to the next
primary while the node still executes the requests of others. It closes its outgoing connections after its last effect.
The next primary therefore waits until those have ended. A node of an earlier release does not introduce itself, so its
connections are recognised by their IP address.

The wait ends after `peer_silence_ms`, because the former primary may only be partitioned from a coordinator.
"""

import contextlib
import os
import socket

from libc.stdint cimport uint32_t

from dynomite_mp.membership.route cimport NO_OWNER
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn


cdef class Predecessors:
    def __cinit__(self, DataPath path, Owners owners):
        self.path = path
        self.owners = owners
        self.hosts = {}
        self.until_ns = {}

    def note_connected(self, bytes address):
        """Forget a node that has a new connection, because it may be another process."""
        self.hosts.pop(address, None)
        self.until_ns.pop(address, None)

    cdef int note_ranks(self, dict ranks) except -1:
        """A node that has lost its rank with its connection stays a predecessor."""
        cdef PeerOutConn conn
        own = ranks.get(self.owners.table.addresses[self.owners.table.local_node], 0)
        for conn in self.owners.peers:
            address = None if conn is None else self.owners.address_of(conn)
            if address not in ranks:
                continue
            if ranks[address] < own:
                self.note_connected(address)
            elif address not in self.hosts:
                # A connection that has just been reset has no peer any more.
                with contextlib.suppress(OSError), socket.socket(fileno=os.dup(conn.fd)) as duplicate:
                    self.hosts[address] = duplicate.getpeername()[0]
        return 0

    cdef bint may_send_effects(self, uint32_t token) except -1:
        cdef int rack, node
        cdef PeerOutConn conn
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, token)
            address = None if node == NO_OWNER else self.owners.table.addresses[node]
            if address not in self.hosts:
                continue
            conn = self.owners.peer(node, token)
            until_ns = self.until_ns.setdefault(address, self.path.now_ns + self.owners.peer_silence_ns)
            is_silent = conn is not None and conn.is_silent
            if self.path.now_ns < until_ns and not is_silent and self.is_connected(self.hosts[address]):
                return True
            self.until_ns[address] = 0
        return False

    cdef bint is_connected(self, str host) except -1:
        for conn in self.path.conns.values():
            if type(conn) is PeerInConn and conn.address.rpartition(":")[0].strip("[]") in (host, "::ffff:" + host):
                return True
        return False
