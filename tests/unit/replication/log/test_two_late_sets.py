"""SETs from the outboxes of two nodes, which the same write overtakes."""

import pytest

from tests.sim.log.runs import ask, send, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, slow_down, stored


@pytest.mark.parametrize(
    ("earlier", "later", "key", "value"), [("abc", "INCR k", "k", b"11"), ("1", "RENAME k t", "t", b"10")]
)
def test_writes_that_overtake_two_sets_follow_the_second_one(earlier, later, key, value):
    world = started()
    leader, first, second = leader_first(world)
    ask(leader, "SET", "k", 5, level="DC_QUORUM")
    for follower in first, second:
        slow_down(world, leader, follower, 30_000)
        slow_down(world, follower, leader, 30_000)
    deliveries = [delay_overwrites(first), delay_overwrites(second)]
    for machine, text in (first, f"SET k {earlier}"), (second, "SET k 10"), (leader, later):
        send(machine, text.encode().split(), "DC_ONE", lambda *_: None)
        world.run(0.003)
    for deliver in deliveries:
        world.run(4)
        deliver()
    world.run(3)
    assert stored(leader, key) == value


def test_an_old_set_does_not_undo_a_rename_that_another_late_set_has_followed():
    world = started()
    leader, first, second = leader_first(world)
    ask(leader, "SET", "k", 5, level="DC_QUORUM")
    deliveries = [delay_overwrites(first), delay_overwrites(second)]
    for machine, text in (first, "SET k 1"), (second, "SET t 2"), (leader, "RENAME k t"):
        ask(machine, *text.split())
        world.run(0.1)
    for deliver in deliveries:
        deliver()
        world.run(4)
        assert stored(leader, "t") == b"1"
        log = replica_of(leader).copy.log
        while not log.index(log.last):
            pass
        log.make_room(log.last + 1, 0)


@pytest.mark.parametrize(
    ("writers", "gap_s", "value"),
    [
        ("first late", 0.003, b"late"),
        ("second late", 0.003, b"late"),
        ("late second", 0.2, b"second"),
        ("late leader second", 0.003, b"second"),
    ],
)
def test_the_table_of_changed_keys_orders_sets_like_the_log(writers, gap_s, value):
    world = started()
    leader, first, second = leader_first(world)
    ask(leader, "SET", "k", 5, level="DC_QUORUM")
    for follower in first, second:
        slow_down(world, leader, follower, 30_000)
        slow_down(world, follower, leader, 30_000)
    for name in writers.split():
        if name == "late":
            deliver = delay_overwrites(first)
        machine = {"leader": leader, "second": second}.get(name, first)
        send(machine, [b"SET", b"k", name.encode()], "DC_ONE", lambda *_: None)
        world.run(gap_s)
    world.run(4)
    ask(leader, "INCR", "other")
    world.run(4)
    log = replica_of(leader).copy.log
    while not log.index(log.last):
        pass
    log.make_room(log.last + 1, 0)
    deliver()
    world.run(4)
    assert stored(leader, "k") == value
