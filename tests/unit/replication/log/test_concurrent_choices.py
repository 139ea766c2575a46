"""What `recover --elect` gives up when there are three datacenters."""

from unittest import mock

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters import supplier
from dynomite_mp.replication.datacenters.catch_up import CatchUp
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.overflows import LIMITS
from tests.sim.log.runs import partition, started
from tests.sim.log.scripts import conflicts_in, stored
from tests.unit.replication.log.test_catch_up import isolate, leader, write
from tests.unit.replication.log.test_lost_tables import lose_table

HALF_COPIED_KEYS = 60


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
    overflow(loser)
    copies = Copies(monkeypatch)
    connect_keeper()
    assert copies.run(keeper, chosen, is_chosen=True)
    connect_keeper = cut(chosen, keeper)
    world.run(2.2)
    write(keeper, "SET k v")
    world.run(0.3)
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


@pytest.mark.parametrize("racks", [1, 3])
def test_the_side_that_gives_up_its_writes_loses_none_after_the_choice(racks):
    world = started(0, racks, 1, LIMITS, remote=[(1, 1)])
    loser, *_, chosen = world.machines.values()
    heal = isolate(chosen)
    loser = world.leader_of(loser.node.shards[0])
    write(chosen, *(f"SET k{number} v" for number in range(300)))
    overflow(loser)
    overflow(chosen)
    heal()
    assert world.run(15, lambda: choices_of(loser))
    loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
    world.run(0.01)
    keys = []
    with mock.patch.multiple(supplier, PAGE_KEYS_FIRST=8, PAGE_KEYS_MOST=8):
        while leader(loser).exchange.catch_up.gives_up_writes and len(keys) < 500:
            keys.append(f"new:{len(keys)}")
            write(loser, f"INCR {keys[-1]}")
            lose_table(loser, is_trimmed=False)
            world.run(0.05)
        settled(world)
    assert len(keys) > 3 and [stored(chosen, key) for key in keys] == [b"1"] * len(keys)


def lose_all_tables(world):
    world.run(0.5)
    for machine in world.machines.values():
        lose_table(machine, is_trimmed=True)


@pytest.fixture
def half_copied(request):
    """The losing side's leader and the chosen side's, some pages after the choice."""
    racks, chosen_racks = getattr(request, "param", (1, 1))
    world = started(0, racks, 1, LIMITS, remote=[(chosen_racks, 1)])
    loser, *_, chosen = world.machines.values()
    heal = isolate(chosen)
    write(chosen, *(f"SET k{number} v" for number in range(HALF_COPIED_KEYS)))
    write(loser, "SET given-up v")
    lose_all_tables(world)
    heal()
    loser, chosen = (world.leader_of(one.node.shards[0]) for one in (loser, chosen))
    assert world.run(15, lambda: choices_of(loser) and choices_of(chosen))
    with mock.patch.multiple(supplier, PAGE_KEYS_FIRST=1, PAGE_KEYS_MOST=1):
        loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
        assert world.run(5, lambda: copied(loser) > 10)
        assert copied(loser) < HALF_COPIED_KEYS
        yield loser, chosen


def copied(machine):
    return sum(stored(machine, f"k{number}") == b"v" for number in range(HALF_COPIED_KEYS))


@pytest.mark.parametrize("half_copied", [(1, 1), (3, 1), (1, 3)], indirect=True, ids=str)
@pytest.mark.parametrize("side", [0, 1], ids=["the losing side", "the chosen side"])
def test_a_choice_survives_the_crash_of_a_leader(half_copied, side):
    (loser, chosen), world = half_copied, half_copied[0].world
    half_copied[side].kill()
    world.run(1)
    half_copied[side].start()
    settled(world)
    assert copied(loser) == HALF_COPIED_KEYS and stored(chosen, "given-up") is None


def test_a_choice_survives_a_link_failure_and_keeps_the_writes_during_it(half_copied):
    loser, chosen = half_copied
    heal = isolate(chosen)
    loser.world.run(3)
    write(loser, "INCR later")
    heal()
    settled(loser.world)
    assert copied(loser) == HALF_COPIED_KEYS and stored(chosen, "later") == b"1"


@pytest.mark.parametrize("is_copying", [False, True], ids=["during the link failure", "during the next copy"])
def test_an_operator_chooses_again_if_later_writes_are_no_longer_known(half_copied, is_copying):
    (loser, chosen), world = half_copied, half_copied[0].world
    heal = isolate(chosen)
    world.run(3)
    write(loser, "INCR later")
    if is_copying:
        heal()
        assert world.run(5, lambda: leader(loser).exchange.catch_up.gives_up_writes)
    lose_table(loser, is_trimmed=False)
    if not is_copying:
        heal()
    assert world.run(15, lambda: choices_of(loser))
    assert stored(loser, "later") == b"1"


def test_a_choice_ends_with_its_copy(half_copied):
    loser, _ = half_copied
    catch_up = leader(loser).exchange.catch_up
    assert loser.world.run(10, lambda: not catch_up.gives_up_writes)
    (source,) = catch_up._shippers.values()
    assert catch_up._chosen.still_holds(source) and not catch_up._chosen.unfinished([source], [source])


def test_a_copy_begins_again_only_when_all_chosen_shards_are_back():
    world = started(0, 1, 1, LIMITS, remote=[(1, 2)])
    loser, chosen, other = world.machines.values()
    heal = isolate(chosen)
    write(chosen, *(f"SET k{number} v" for number in range(HALF_COPIED_KEYS)))
    write(loser, *(f"SET given-up{number} v" for number in range(8)))
    lose_all_tables(world)
    heal()
    assert world.run(15, lambda: len(choices_of(loser)) == 2)
    catch_up = leader(loser).exchange.catch_up
    with mock.patch.multiple(supplier, PAGE_KEYS_FIRST=1, PAGE_KEYS_MOST=1):
        loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
        assert world.run(5, lambda: copied(loser) > 3)
        other.kill()
        assert not world.run(5, lambda: catch_up._round and catch_up._round.is_repeated)
        assert copied(loser) < HALF_COPIED_KEYS
        other.start()
        settled(world)
    assert copied(loser) == HALF_COPIED_KEYS


@pytest.mark.parametrize(
    ("kept", "lost", "expected"),
    [("RPUSH k chosen", "RPUSH k lost", [b"chosen"]), ("SET k chosen", "SET k lost", b"chosen"),
     ("SET k chosen", "DEL k", b"chosen"), ("DEL k", "SET k lost", None), ("SET k 5", "INCR k", b"5")],
)  # fmt: skip
@pytest.mark.parametrize("is_trimmed", [False, True], ids=["in the log", "in the table"])
@pytest.mark.parametrize("is_forgotten", [False, True], ids=["named", "forgotten"])
@pytest.mark.parametrize("count", [2, 3])
def test_no_write_from_before_a_choice_undoes_one_of_the_chosen_side(
    count, is_forgotten, is_trimmed, kept, lost, expected
):
    world, chosen, loser, *others = datacenters(count, limits=LIMITS)
    write(chosen, *["SET k 0"] * ("DEL" in kept + lost))
    settled(world)
    heal = isolate(chosen)
    for machine in (chosen, loser, *others):
        overflow(machine)
    write(chosen, kept)
    if is_forgotten:
        overflow(chosen)
    world.run(1)
    write(loser, lost, *[f"SET filler {'x' * 2000}"] * (30 * is_trimmed))
    world.run(1)
    heal()
    assert world.run(15, lambda: choices_of(loser))
    for _ in range(count):
        loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
        world.run(8)
    settled(world)
    assert stored(chosen, "k") == expected and b"k" in conflicts_in(world)


@pytest.mark.parametrize("is_later", [False, True], ids=["earlier", "later"])
@pytest.mark.parametrize("writer", [0, 1], ids=["the first to give way", "the other"])
@pytest.mark.parametrize("gap_s", [0, 5])
@pytest.mark.parametrize("is_forgotten", [False, True], ids=["named", "forgotten"])
def test_a_choice_gives_up_the_writes_that_two_losing_datacenters_have_exchanged(is_forgotten, gap_s, writer, is_later):
    world, chosen, *losers = datacenters(3, limits=LIMITS)
    write(chosen, "SET deleted 0", "SET kept 0")
    settled(world)
    heal = isolate(chosen)
    for machine in (chosen, losers[0]):
        overflow(machine)
    lose_table(losers[1], is_trimmed=False)
    lost = losers[writer], "SET k lost", "SET deleted lost", "APPEND text lost", "DEL kept", "SET new lost"
    kept = chosen, "SET k chosen", "DEL deleted", "SET text chosen", "SET kept chosen"
    for texts in (kept, lost) if is_later else (lost, kept):
        write(*texts)
        world.run(1)
    if is_forgotten:
        overflow(chosen)
    heal()
    assert world.run(15, lambda: all(map(choices_of, losers)))
    for machine in losers * 3:
        (replica,) = machine.node.replicas.values()
        machine.happen(machine._life, replica.on_decide, Decide((), chosen.member))
        world.run(gap_s or 4 * (machine is losers[1]))
    settled(world)
    values = [stored(chosen, key) for key in ("k", "deleted", "text", "kept", "new")]
    assert values == [b"chosen", None, b"chosen", b"chosen", None]


def test_a_write_after_the_choice_wins_a_conflict_by_its_time():
    world, chosen, loser = datacenters(2, limits=LIMITS)
    heal = isolate(chosen)
    overflow(chosen)
    overflow(loser)
    names = [f"k{number}" for number in range(HALF_COPIED_KEYS)]
    write(chosen, *(f"SET {name} v" for name in names))
    heal()
    assert world.run(15, lambda: choices_of(loser))
    with mock.patch.multiple(supplier, PAGE_KEYS_FIRST=1, PAGE_KEYS_MOST=1):
        loser.happen(loser._life, loser.node.decide, Decide((), chosen.member))
        assert world.run(5, lambda: copied(loser) > 2)
        heal = isolate(chosen)
        world.run(3)
        uncopied = [name for name in names if stored(loser, name) is None]
        write(loser, *(f"SET {name} later" for name in uncopied))
        heal()
        settled(world)
    assert uncopied and {stored(chosen, name) for name in uncopied} == {b"later"}
