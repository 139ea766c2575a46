"""A few changes of the topology in the simulator. `make accept TOPIC=moves_seeds` runs many more."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.moves.status import status_of
from dynomite_mp.replication.moves.transfer import Transfer
from tests.sim.log import runs
from tests.sim.log.move_losses import Loss
from tests.sim.log.move_runs import FAULTS, Plan, Run
from tests.sim.log.moves import MoveHost, MovingWorld, described

PLANS = {
    "shrink": Plan("shrink", "DC_ONE"),
    "grow with two datacenters": Plan("grow_one_rack", remote=((1, 1),)),
    "driver killed while it decides": Plan("grow_one_rack", fault="kill", role="driver", state="accepted"),
    "new owner emptied when prepared": Plan("replace", fault="store_empty", role="new owner", state="prepared"),
    "abort in the pause": Plan("grow_one_rack", fault="kill", role="old owner", state="paused", aborts=True),
}


@pytest.mark.parametrize("name", PLANS)
def test_a_change_keeps_every_write(name):
    run = Run(PLANS[name], 1).go()
    assert run.problems == []
    assert run.has_struck == bool(run.plan.fault)
    assert run.plan.fault or not run.world.counts["log_unclean_elections"]


@pytest.mark.parametrize(
    "case",
    [
        ("two racks", "driver", "paused", "recover"),
        ("two racks", "driver", "paused", "new machine"),
        ("two racks", "new owner", "switched", "recover"),
        ("two datacenters", "driver", "accepted", "recover"),
    ],
    ids=", ".join,
)
def test_a_change_ends_without_a_machine_that_its_majority_needs(case):
    run = Loss(*case, 1).go()
    assert run.has_struck
    assert run.problems == []


def test_a_new_machine_that_has_missed_the_switch_deletes_the_position_of_its_former_shard():
    assert Run(Plan("grow_one_rack", fault="new_machine", role="driver", state="accepted"), 303).go().problems == []


def test_a_machine_that_is_replaced_after_a_change_keeps_nothing_of_the_shards_in_its_file():
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    world.change(add=[("dc1", "r0")])
    assert world.run(30, world.is_settled), described(world)
    FAULTS["new_machine"](world, world.members[0])()
    world.run(1)
    assert world.run(30, world.is_settled), described(world)
    assert world.misplaced() == []


def test_a_copy_that_ignores_the_log_is_caught(monkeypatch):
    monkeypatch.setattr(Transfer, "_own_part", lambda *_: None)
    assert any(Run(Plan("replace", think_ms=5), seed).go().problems for seed in range(5))


def test_a_moved_home_stays_where_it_is():
    world = MovingWorld(1, 1, remote=((1, 1),), delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    first = world.members[0]
    first.happen(first.life, lambda: first.node.move_home("streams", "dc2", is_forced=False))
    assert world.run(10, lambda: first.node.homes() == {"streams": {"dc2"}})
    world.change(add=[("dc1", "r0")])
    assert world.run(30, world.is_settled), described(world)
    world.run(1)
    assert [one.node.homes() for one in world.members] == [{"streams": {"dc2"}}] * 3
    assert runs.ask(first, "SET", "k", "v") == b"OK"


def test_no_write_fails_while_the_first_home_is_removed():
    world = MovingWorld(1, 1, remote=((1, 1), (1, 1)), delay_ms=10, limits=Limits(homes=(("prefix job", "dc1"),)))
    world.start()
    assert world.run(10, world.is_settled), described(world)
    first, *others = world.members
    first.happen(first.life, lambda: first.node.move_home("prefix job", "dc3", is_forced=False))
    assert world.run(10, lambda: all(one.node.homes()["prefix job"] == {"dc3"} for one in others))
    replies = []
    for number in range(400):
        take = lambda _, reply: replies.append(reply)  # noqa: E731
        world.at(number * 5000, runs.send, others[number % 2], (b"INCR", b"job"), "DC_QUORUM", take)
    world.change(remove=["dc1"])
    assert world.run(30, lambda: world.map.generation) and len(replies) < 400
    assert world.run(10, lambda: len(replies) == 400)
    assert [one for one in replies if not isinstance(one, int)] == [] and sorted(replies) == list(range(1, 401))


def test_clients_are_not_paused_until_the_future_peers_are_connected(monkeypatch):
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    with monkeypatch.context() as patch:
        patch.setattr(MoveHost, "unconnected", lambda _: "n9:1")
        begun, mover = world.change(add=[("dc1", "r0")]), world.members[0].mover
        assert not world.run(3, lambda: world.map != begun)
        assert mover.reports[mover.id].waits_for == "it is not connected to n9:1 yet"
    assert world.run(30, world.is_settled), described(world)


def test_every_node_shows_that_the_driver_does_not_hear_a_node():
    world = MovingWorld(1, 3)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    driver, other, unheard = world.members
    world.cut |= {(driver.name, unheard.name), (unheard.name, driver.name)}
    world.change(add=[("dc1", "r0")])
    world.run(8)
    waits = {row["address"]: row["waits_for"] for row in status_of(other.mover)["nodes"]}
    assert other.mover.map.target and waits[driver.address].endswith(f"does not hear {unheard.address}")


def test_the_status_names_the_node_that_a_pause_has_waited_for(monkeypatch):
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    first, second = world.members
    monkeypatch.setattr(second.host, "has_requests", lambda: True)
    world.change(add=[("dc1", "r0")])
    assert world.run(10, lambda: first.mover.map.is_paused)
    world.run(0.1)
    why = "its clients' requests are not answered yet"
    waiting = [(row["address"], row["waits_for"]) for row in status_of(first.mover)["nodes"] if row["waits_for"]]
    assert waiting == [(second.address, why)]
    assert world.run(10, lambda: first.mover.map.pauses)
    assert status_of(first.mover)["last_pause"] == f"{second.address}: {why}"


def test_the_next_page_is_asked_for_while_one_is_stored(monkeypatch):
    ahead, pull_after = [], Transfer.pull_after
    monkeypatch.setattr(Transfer, "pull_after", lambda *given: ahead.append(pull_after(*given)) or ahead[-1])
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    first = world.members[0]
    for number in range(200):
        assert runs.ask(first, "SET", f"k{number}", "v") == b"OK"
    world.change(add=[("dc1", "r2")])
    assert world.run(30, world.is_settled), described(world)
    assert any(ahead)
    assert [len(keys) for keys in world.contents(None).values()] == [200] * 3
