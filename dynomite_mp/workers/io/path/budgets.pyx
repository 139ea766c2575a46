"""Enforces `process_budget_bytes` by pausing or closing clients, and measures the gauges of all queues.

The budget is checked several times a second. source_conn and targets enforce the budgets of single connections.
"""

import logging

from dynomite_mp.protocol.buffer cimport buf_len
from dynomite_mp.workers.io.path.client_conn cimport ClientConn
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.source_conn cimport source_statistics
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.hooks cimport PAUSE_PRESSURE, DataPath
from dynomite_mp.workers.links.target_conn cimport queue_statistics

log = logging.getLogger("dynomite_mp.io")


cdef class Budgets:
    def __cinit__(self, DataPath path, WriteOrder order, Owners owners):
        self.path = path
        self.order = order
        self.owners = owners

    def relieve_pressure(self):
        """Pause idle clients while the process is over its budget, and close the largest if it is far over.

        Called several times a second. It also drops the state that matters only while both protocol groups write.
        """
        cdef ClientConn client
        cdef ClientConn largest = None
        cdef size_t most = 0
        cdef size_t total = self.path.buffered_bytes()
        for item in self.path.connections():
            if not isinstance(item, ClientConn):
                continue
            client = <ClientConn>item
            if total > self.path.process_bytes:
                if buf_len(&client.inbuf) == 0:
                    client.set_pause(PAUSE_PRESSURE)
                if client.inbuf.cap + client.outbuf.cap + client.parked_bytes > most:
                    most = client.inbuf.cap + client.outbuf.cap + client.parked_bytes
                    largest = client
            elif total < self.path.process_bytes // 2:
                client.clear_pause(PAUSE_PRESSURE)
        self.order.relax()
        if largest is not None and total > self.path.process_bytes + self.path.process_bytes // 2:
            log.error("client %s closed: it holds %d bytes while the process is over process_budget_bytes (%d of %d)",
                      largest.address, most, total, self.path.process_bytes)
            self.path.slab.add(self.path.cells.hard_limit, 1)
            largest.close_now(0)
        return total

    def statistics(self):
        """Measure the gauges, return them by counter name, and record the queue lengths in the histograms."""
        cells = {
            "process_budget_used_bytes": self.path.buffered_bytes(), "datastore_budget_used_bytes": 0,
            "loop_turns": self.path.turns, "loop_busy_ns": self.path.busy_ns,
        }
        for g, name in enumerate(("resp2", "resp3")):
            places = slice(g * self.owners.datastore_count, (g + 1) * self.owners.datastore_count)
            used = queue_statistics(self.owners.datastores[places], self.path.slab,
                                    self.path.cells.in_queue, self.path.cells.out_queue)
            cells.update(zip((f"in_queue:{name}", f"in_queue_bytes:{name}",
                              f"out_queue:{name}", f"out_queue_bytes:{name}"), used))
            cells["datastore_budget_used_bytes"] += used[1] + used[3]
        used = queue_statistics(self.owners.peers + self.owners.primary_peers, self.path.slab,
                                self.path.cells.peer_in_length, self.path.cells.peer_out_length)
        cells.update(zip(("peer_in_queue", "peer_in_queue_bytes", "peer_out_queue", "peer_out_queue_bytes"), used))
        sources = self.path.connections()
        used = source_statistics([item for item in sources if isinstance(item, ClientConn)],
                                 self.path.slab, self.path.cells.client_queue)
        cells.update(zip(("client_requests_in_flight", "client_in_queue_bytes", "client_out_queue_bytes",
                          "client_paused"), used))
        used = source_statistics([item for item in sources if isinstance(item, PeerInConn)],
                                 self.path.slab, self.path.cells.dnode_queue)
        cells.update(zip(("dnode_client_in_queue", "dnode_client_in_queue_bytes", "dnode_client_out_queue_bytes"),
                         used))
        return cells
