"""A catch-up must not trust a vector that claims more writes than a value has, or fewer."""

from unittest.mock import Mock

from dynomite_mp.protocol.log.entries import entry_of
from dynomite_mp.protocol.log.messages import RemoteValues
from dynomite_mp.replication.datacenters.copied_values import Mode, Page, judge
from dynomite_mp.replication.datacenters.marks import Mark, Marks
from dynomite_mp.replication.datacenters.window import KeyWindow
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


def test_a_shard_that_waits_for_a_value_takes_the_copied_one_before_it_answers_a_request():
    own, source, writer = 2, 4, 6
    seen = {own: 1, source: 9, writer: 5}
    values = RemoteValues(0, 0, None, seen, {}, 0, {}, ())
    page = Page(0, source, values, Mode.MERGES, seen | {own: 3}, True, False, {})
    waiting = Mock(wraps=KeyWindow(), items=[], marks=None, awaits_value=lambda number: number < 3)
    verdicts = [judge(page, Marks({writer: Mark(5, 1)}, wish=9), Marks(), one, own) for one in (KeyWindow(), waiting)]
    assert [(one.takes, one.publishes) for one in verdicts] == [(False, True), (True, True)]
