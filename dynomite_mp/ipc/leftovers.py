"""What the io workers of a killed node had committed for its replication process, and nobody had taken.

A client may have its answer while the record that brings its write to other datacenters is still in a ring. When all
processes die at that moment, the shared memory outlives them, as the counters do, until the node is started again:

    killed node    io[0] --REPLICATE, HINT--> ring, unread
    next start     collect(), then new segments, then hand_on(): the new ring begins with what the old one still held

Invariants: the order of each ring is kept; a record comes at least once, as after the death of a replication process
alone. A restart of the machine, or a container that is replaced, loses shared memory and this with it.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dynomite_mp.enums import Role
from dynomite_mp.ipc import layout, messages
from dynomite_mp.ipc.proxies import Proxies
from dynomite_mp.ipc.ring import RingCorrupt, SpscRing, footprint_bytes
from dynomite_mp.ipc.segment import Fabric, open_rings
from dynomite_mp.ipc.slab import Slab, SlabError
from dynomite_mp.ipc.spill import SpillDirectory, SpillError
from dynomite_mp.ipc.wiring import Endpoint

LASTING: Final = frozenset({messages.REPLICATE, messages.HINT})
REPLICATION: Final = Endpoint(Role.REPLICATION, 0)

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Leftover:
    """A message that was not handled, and the number of the io worker that sent it."""

    worker: int
    message_id: int
    payload: bytes


def collect(name: str, version: str) -> list[Leftover]:
    """From the segments of that slab name, which stay; nothing where no node was killed. Whoever calls holds the lock
    of the node's data directory, so none of its processes runs any more."""
    try:
        slab = Slab.open(name)
        memory = open_rings(name)
    except SlabError:
        return []
    if slab.identity.get("version") != version:
        log.warning("writes on their way when the node was killed are lost: its version was another; `dynomite-mp"
                    " repair` mends what they would have changed elsewhere")  # fmt: skip
        return []
    spill = SpillDirectory(Path(str(slab.identity["runtime_dir"])) / "spill", 0)
    found: list[Leftover] = []
    offset = slab.process_count * layout.DOORBELL_BYTES
    for row in slab.rings():
        if (row.producer_role, row.consumer_role) == (Role.IO, Role.REPLICATION):
            found += _unread(SpscRing(memory, offset, row.capacity_bytes), row.producer_index, spill)
        offset += footprint_bytes(row.capacity_bytes)
    return found


def _unread(ring: SpscRing, worker: int, spill: SpillDirectory) -> list[Leftover]:
    found = []
    try:
        records, _ = ring.next_records(ring.capacity_bytes)
        for record_type, record in records:
            message_id = record_type & ~layout.SPILL_BIT
            payload = spill.read(record) if record_type & layout.SPILL_BIT else record
            if message_id in LASTING and payload is not None:
                found.append(Leftover(worker, message_id, payload))
    except (RingCorrupt, SpillError, OSError) as problem:
        log.error("writes on their way when the node was killed cannot be read: %s; `dynomite-mp repair` mends what"
                  " they would have changed elsewhere", problem)  # fmt: skip
    return found


def hand_on(left: Sequence[Leftover], fabric: Fabric, spill: SpillDirectory) -> None:
    """Into the rings of a new node, before its first fork; of an io worker that is no more, into the last one's."""
    if not left:
        return
    workers = [end.index for end in fabric.processes if end.role is Role.IO]
    outboxes = {i: Proxies(fabric.port(Role.IO, i), spill).outboxes[REPLICATION] for i in workers}
    taken = sum(outboxes[min(one.worker, workers[-1])].send(one.message_id, one.payload) for one in left)
    lost = len(left) - taken + sum(outbox.waiting for outbox in outboxes.values())
    log.info("%d writes were on their way when the node was killed; they are sent now", len(left) - lost)
    if lost:
        log.error("%d of them find no room, as replication_ring_bytes is smaller now; `dynomite-mp repair` mends what"
                  " they would have changed elsewhere", lost)  # fmt: skip
