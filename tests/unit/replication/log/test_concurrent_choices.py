"""What `recover --elect` gives up when there are three datacenters."""

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters.catch_up import CatchUp
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.overflows import LIMITS
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import leader, write
from tests.unit.replication.log.test_lost_tables import lose_table


def cut(one, other):
    return partition(one.world, [one.member], [other.member])


def overflow(machine):
    write(machine, *[f"SET filler:{machine.datacenter} {'x' * 2000}"] * 30)
    machine.world.run(0.5)
    lose_table(machine, is_trimmed=False)


class Copies:
    """Runs one catch-up at a time. Long copies that overlap can read each key in any such order."""

    def __init__(self, monkeypatch):
        self._allowed, start = None, CatchUp._start

        def start_if_allowed(own, mode, sources, logged=None):
            if self._allowed == (own._env.datacenter, sources[0].remote.datacenter):
                start(own, mode, sources, logged)

        monkeypatch.setattr(CatchUp, "_start", start_if_allowed)

    def run(self, receiver, source, *, is_chosen=False):
        """Return whether the receiver has made a catch-up."""
        world, own = receiver.world, leader(receiver).exchange.catch_up
        self._allowed = receiver.datacenter, source.datacenter
        if is_chosen:
            world.run(7)
            receiver.happen(receiver._life, receiver.node.decide, Decide((), source.member))
        has_begun = world.run(3, lambda: own._round is not None and not own._round.logged)
        self._allowed = None
        assert world.run(5, lambda: own._round is None)
        return has_begun


@pytest.mark.parametrize("keeper_ahead_s", [0, 60], ids=["the loser has the later base", "the keeper has"])
def test_all_end_equal_although_each_copies_from_another_one(keeper_ahead_s, monkeypatch):
    world, chosen, loser, keeper = datacenters(3, limits=LIMITS)
    keeper.clock_offset_us += keeper_ahead_s * 1_000_000
    connect_loser, connect_keeper = cut(chosen, loser), cut(chosen, keeper)
    world.run(2.2)
    overflow(chosen)
    overflow(keeper)
    write(keeper, "SET k v")
    world.run(0.3)
    overflow(loser)
    copies = Copies(monkeypatch)
    connect_keeper()
    assert copies.run(keeper, chosen, is_chosen=True)
    connect_keeper = cut(chosen, keeper)
    world.run(2.2)
    overflow(loser)
    connect_loser()
    assert copies.run(loser, chosen, is_chosen=True)
    connect_keeper()
    assert copies.run(chosen, keeper)
    assert [stored(one, "k") for one in (chosen, loser, keeper)] == [b"v", None, b"v"]
    for receiver, source in ((keeper, loser), (loser, chosen), (chosen, keeper)):
        copies.run(receiver, source)
    monkeypatch.undo()
    settled(world)


def choices_of(machine):
    stuck = leader(machine).exchange.catch_up.diagnosis()
    return [choice.gives_up for choice in stuck.choices] if stuck else []


def test_a_choice_names_a_third_datacenter_until_the_chosen_side_has_its_writes():
    world, chosen, loser, third = datacenters(3, limits=LIMITS)
    connect_loser, connect_third = cut(chosen, loser), cut(chosen, third)
    world.run(2.2)
    write(third, "SET k v")
    world.run(0.3)
    connect_both = cut(loser, third)
    overflow(chosen)
    overflow(loser)
    connect_loser()
    assert world.run(15, lambda: choices_of(loser) and choices_of(chosen))
    assert choices_of(loser) == ["writes of dc2 and dc3 that dc1 lacks"]
    assert choices_of(chosen) == ["writes of dc1 that dc2 lacks"]
    connect_third()
    assert world.run(15, lambda: choices_of(loser) == ["writes of dc2 that dc1 lacks"])
    loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
    connect_both()
    settled(world)
    assert [stored(one, "k") for one in (chosen, loser, third)] == [b"v"] * 3
