"""What a shard says about the writes whose keys it no longer knows."""

from dynomite_mp.protocol.log.entries import entry_of
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import call, datacenters, settled
from tests.sim.log.runs import FAULTS


def test_the_floor_covers_a_copied_value_whose_entry_was_dropped_before_the_last_page():
    world, one, other = datacenters(limits=Limits(recent_bytes=1 << 20))
    call(one, "SET", "first", "v")
    settled(world)
    restart = FAULTS["kill"](world, other)
    call(one, "SET", "copied", "v")
    (source,) = one.node.replicas.values()
    number = source.copy.log.number_of(source.copy.log.last)
    call(one, "SET", "last", "v")
    source.copy.log.trim(source.copy.log.last, 0, 1 << 30)
    restart()
    settled(world)
    (replica,) = other.node.replicas.values()
    log, positions = replica.copy.log, replica.role.exchange._positions
    seq = next(at for at in range(log.first, log.last) if b"copied" in entry_of(log.read(at, 0)[0]).keys)
    log.trim(seq + 1, 0, 1 << 30)
    log.changes.reset(0)
    assert positions.floor(*positions.remote)[source.role.exchange.origin] >= number
