"""The replication log between datacenters that are 80 ms apart, in the simulator."""

import pytest

from dynomite_mp.replication.datacenters import exchange
from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Error
from tests.sim.log.datacenters import (
    RemotePlan,
    RemoteRun,
    bursts,
    call,
    datacenter_of,
    settle_all,
    settled,
)
from tests.sim.log.runs import FAULTS, ask, partition, send, started
from tests.sim.log.world import UNIX_START_US, World

PLANS = {
    "two of three racks": RemotePlan(((3, 1), (3, 1)), rounds=2, think_ms=150),
    "different tokens": RemotePlan(((1, 2), (1, 3)), level="DC_ONE", rounds=2, think_ms=150),
    "three": RemotePlan(((1, 1), (1, 1), (1, 1))),
}


def datacenters(count=2, racks=1, limits=None):
    world = started(0, racks, 1, limits, remote=[(racks, 1)] * (count - 1))
    settle_all(world)
    return world, *(next(one for one in world.machines.values() if one.datacenter == dc) for dc in world._maps)


def cut_off(world, machine):
    return partition(world, datacenter_of(world, machine))


@pytest.mark.parametrize("name", PLANS)
def test_random_writes_and_faults_leave_all_datacenters_equal(name):
    run = RemoteRun(PLANS[name], 1).go()
    assert len(run.history) > 50
    assert run.problems == [], run.events


@pytest.mark.parametrize("seed", [5, 31])
def test_an_increment_after_a_whole_value_does_not_expire_with_the_value_before_it(seed):
    assert RemoteRun(PLANS["three"], seed).go().problems == []


@pytest.mark.parametrize(
    ("before", "earlier", "later", "read", "expected"),
    [
        ([], ["SET k a"], ["SET k b"], "GET k", b"b"),
        (["SET k a"], ["SET k b"], ["DEL k"], "GET k", None),
        (["SET k 10"], ["INCR k", "INCR k"], ["INCRBY k 5"], "GET k", b"17"),
        (["SET k 10"], ["SET k 100"], ["INCR k"], "GET k", b"101"),
        (["SET k 10"], ["INCR k"], ["SET k 100"], "GET k", b"100"),
        ([], ["SET k 0 NX", "INCRBY k 5"], ["SET k 0 NX", "INCR k"], "GET k", b"6"),
        ([], ["HSET k f a g a"], ["HSET k f b"], "HGETALL k", [b"f", b"b", b"g", b"a"]),
        (["RPUSH k 1 2 3"], ["LPOP k"], ["LPOP k"], "LRANGE k 0 -1", [b"2", b"3"]),
        (["RPUSH k 1"], ["RPUSH k a"], ["RPUSH k b"], "LLEN k", 3),
        (["SET k x"], ["APPEND k a"], ["APPEND k b"], "GET k", b"xb"),
        ([], ["RPUSH k a"], ["HSET k f b"], "HGETALL k", [b"f", b"b"]),
        (["SET k v PX 60000"], ["PEXPIRE k 500000"], ["PERSIST k"], "PTTL k", -1),
        (["SET k v PX 60000"], ["SET k w PX 60000"], ["PEXPIRE k 500000 XX"], "PERSIST k", 1),
        (["HSET k f a", "PEXPIRE k 2000"], [], ["PEXPIRE k 600000"], "HGETALL k", [b"f", b"a"]),
        (["SET k 1 PX 2000"], ["INCR k"], [], "GET k", None),
    ],
)
def test_writes_on_both_sides_of_a_partition_are_merged_by_the_rules(before, earlier, later, read, expected):
    for flipped in (False, True):
        world, *sides = datacenters()
        first, second = reversed(sides) if flipped else sides
        for command in before:
            ask(first, *command.split())
        world.run(0.3)
        heal = cut_off(world, first)
        for machine, commands in ((first, earlier), (second, later)):
            for command in commands:
                assert not isinstance(ask(machine, *command.split()), Error)
            world.run(0.1)
        world.run(3)
        heal()
        settled(world)
        assert [ask(machine, *read.split()) for machine in sides] == [expected, expected]


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("seed", [*range(10), 12, 154])
def test_bursts_of_writes_with_several_keys_and_short_lives_leave_all_datacenters_equal(seed, count):
    assert bursts(seed, count) == []


def test_a_lock_can_be_taken_again_after_a_third_datacenter_has_let_it_expire():
    world, one, other, third = datacenters(3)
    for machine, text in ((one, "SET lock first NX"), (other, "PEXPIRE lock 1"), (one, "SET lock second NX")):
        assert call(machine, *text.split()) in (b"OK", 1)
        world.run(0.15)
    settled(world)
    assert ask(third, "GET", "lock") == b"second"


@pytest.mark.parametrize(
    ("earlier", "later", "values"),
    [
        ("COPY source target", "SET source 9", (b"9", b"1")),
        ("INCR source", "COPY source target", (b"2", b"1")),
        ("INCR source", "COPY taken source", (b"2", None)),
        ("RENAME source target", "SET source 9", (b"9", b"1")),
        ("SET target 9", "RENAME source target", (None, b"1")),
        ("MSETNX target 3 target 4", "INCR source", (b"2", b"4")),
    ],
)
def test_a_command_with_several_keys_conflicts_only_in_those_that_it_writes(earlier, later, values):
    world, one, other = datacenters()
    assert ask(one, "MSET", "source", 1, "taken", 5) == b"OK"
    settled(world)
    heal = cut_off(world, one)
    for machine, text in ((one, earlier), (other, later)):
        assert not isinstance(ask(machine, *text.split()), Error)
        world.run(0.01)
    heal()
    settled(world)
    assert (ask(one, "GET", "source"), ask(one, "GET", "target")) == values


def test_a_rename_is_in_every_datacenter_when_it_is_acknowledged_there():
    world, one, other = datacenters()
    assert ask(one, "SET", "a", "v") == b"OK"
    for old, new in ("ab", "bc", "ca"):
        assert call(one, "RENAME", old, new, level="DC_EACH_SAFE_QUORUM") == b"OK"
        assert [other.store.keys.get(key.encode()) for key in (old, new)] == [None, b"v"]
    settled(world)


def test_a_rename_reaches_a_datacenter_that_has_its_keys_in_two_shards():
    world = started(0, 1, 1, remote=[(1, 2)])
    settle_all(world)
    one, other, _ = world.machines.values()
    old, new = (next(k for k in map(str, range(99)) if world.shard_index(k.encode(), "dc2") == at) for at in (0, 1))
    assert (ask(one, "SET", old, "v"), ask(one, "RENAME", old, new)) == (b"OK", b"OK")
    settled(world)
    assert (ask(other, "GET", old), ask(other, "GET", new)) == (None, b"v")


def test_writes_that_commute_send_no_whole_value():
    world, one, other = datacenters()
    for number in range(20):
        for machine in (one, other):
            ask(machine, "INCR", "n")
            ask(machine, "HSET", "h", number % 3, machine.datacenter)
            ask(machine, "SET", "s", machine.datacenter)
    settled(world)
    assert (ask(one, "GET", "n"), world.counts["log_merge_conflicts"]) == (b"40", 0)


def test_a_write_for_every_datacenter_is_there_when_it_is_acknowledged():
    world, one, other = datacenters(racks=3)
    assert ask(one, "INCR", "n", level="DC_EACH_SAFE_QUORUM") == 1
    holders = [machine for machine in world.machines.values() if machine.store.keys.get(b"n") == b"1"]
    assert sum(machine.datacenter == other.datacenter for machine in holders) >= 2
    heal = cut_off(world, one)
    world.run(3)
    assert "nothing was executed" in ask(one, "INCR", "n", level="DC_EACH_SAFE_QUORUM").text
    assert ask(one, "INCR", "n", level="DC_QUORUM") == 2
    heal()
    settled(world)


def test_a_local_write_does_not_wait_for_another_datacenter():
    world, one, _ = datacenters(racks=3)
    before_us = world.now_us
    assert ask(one, "INCR", "n", level="DC_QUORUM") == 1
    assert world.now_us - before_us < world.delay_us


def test_another_datacenter_takes_over_for_the_absent_node_of_a_single_rack():
    world = started(0, 1, 2, remote=[(1, 1)])
    asked, absent, _ = world.machines.values()
    key = next(key for key in map(str, range(99)) if world.shard_index(key.encode()) == 1)
    assert absent.member in world.shards[1].members
    assert ask(asked, "INCR", key) == 1
    settled(world)
    restart = FAULTS["kill"](world, absent)
    world.run(0.1)
    assert (ask(asked, "INCR", key), ask(asked, "GET", key)) == (2, b"2")
    restart()
    settled(world)
    assert ask(asked, "GET", key) == b"2"


def one_rack():
    """Returns the world, a node, the other node of its rack, and a key of that other node."""
    world = started(0, 1, 2, remote=[(1, 1)])
    asked, owner, _ = world.machines.values()
    key = next(key for key in map(str, range(99)) if world.shard_index(key.encode()) == 1)
    assert ask(asked, "SET", key, "first") == b"OK"
    settled(world)
    return world, asked, owner, key


def test_an_overwrite_that_fails_over_does_not_lose_to_an_earlier_one():
    world, asked, owner, key = one_rack()
    heal = partition(world, [owner.member])
    is_acknowledged = ask(asked, "SET", key, "earlier") == b"OK"
    world.run(3)
    assert ask(asked, "GET", key) == (b"earlier" if is_acknowledged else b"first")
    assert ask(asked, "SET", key, "later") == b"OK"
    heal()
    settled(world)
    assert ask(asked, "GET", key) == b"later"


def test_a_request_does_not_fail_over_ahead_of_an_overwrite_of_its_key_in_the_outbox():
    world, machine, _ = datacenters()
    assert ask(machine, "SET", "k", "first") == b"OK"
    settled(world)
    machine.pause_store(True)
    assert ask(machine, "SET", "k", "acknowledged") == b"OK"
    machine.stop_store()
    machine.pause_store(False)
    world.run(3)
    assert "nothing was executed" in ask(machine, "GET", "k").text
    assert ask(machine, "INCR", "other") == 1
    machine.start_store()
    settled(world)
    assert ask(machine, "GET", "k") == b"acknowledged"


@pytest.mark.parametrize(
    ("in_flight", "later", "expected"),
    [("APPEND k b", "APPEND k c", [2, 3]), ("APPEND k b", "GET k", [2, b"ab"]), ("GET k", "APPEND k b", [b"a", 2])],
)
def test_a_request_does_not_fail_over_ahead_of_one_in_flight_for_its_key(in_flight, later, expected):
    world, machine, _ = datacenters()
    assert ask(machine, "SET", "k", "a") == b"OK"
    settled(world)
    replies = [None, None]

    def pipeline(place, request):
        send(machine, tuple(request.encode().split()), "DC_QUORUM", lambda _, reply: replies.__setitem__(place, reply))
        world.run(0.01)

    machine.pause_store(True)
    pipeline(0, in_flight)
    machine.stop_store()
    world.run(0.01)
    pipeline(1, later)
    assert ask(machine, "INCR", "other") == 1
    machine.start_store()
    settled(world)
    assert replies == expected


@pytest.mark.parametrize("level", ["DC_ONE", "DC_QUORUM"])
def test_a_single_rack_whose_datastore_hangs_fails_over_and_returns(level):
    world, asked, owner, key = one_rack()
    owner.pause_store(True)
    world.run(5)
    assert not any(owner.readable.values())
    assert [ask(one, "APPEND", key, "+", level=level) for one in (asked, owner)] == [6, 7]
    assert [ask(one, "GET", key, level=level) for one in (asked, owner)] == [b"first++"] * 2
    owner.pause_store(False)
    assert ask(owner, "APPEND", key, "+", level=level) == 8
    settled(world)
    assert ask(asked, "GET", key, level=level) == b"first+++"


def test_a_write_that_was_in_flight_when_a_single_rack_hung_is_executed_once():
    world, machine, other = datacenters()
    replies = []
    machine.pause_store(True)
    send(machine, (b"INCR", b"n"), "DC_QUORUM", lambda _, reply: replies.append(reply))
    assert world.run(4.5, lambda: machine.node.coordinators[0].leader == "")
    machine.pause_store(False)
    settled(world)
    assert (replies, ask(other, "GET", "n")) == ([1], b"1")


def test_a_request_that_has_hung_a_single_rack_hangs_no_other_datacenter():
    world = started(0, 1, 1, remote=[(1, 1)])
    machine, other = world.machines.values()
    assert ask(machine, "SADD", "{poison1}x", "m") == 1
    send(machine, (b"SUNIONSTORE", b"{poison1}", b"{poison1}x"), "DC_QUORUM", lambda *_: None)
    world.run(5)
    settled(world)
    assert machine.poisons and not other.poisons
    assert other.store.keys.values[b"{poison1}"] == machine.store.keys.values[b"{poison1}"]


@pytest.mark.parametrize("down_s", [0.1, 3], ids=["it waits", "it is refused"])
def test_a_request_that_cannot_fail_over_holds_up_only_its_own_keys(down_s):
    world = started(0, 1, 1, remote=[(1, 2)])
    machine = next(iter(world.machines.values()))
    keys = [b"%d" % number for number in range(99)]
    one, free = [key for key in keys if world.shard_index(key, "dc2") == 0][:2]
    two = next(key for key in keys if world.shard_index(key, "dc2") == 1)
    assert ask(machine, "SET", one.decode(), "5") == b"OK"
    settled(world)
    machine.stop_store()
    world.run(down_s)
    replies = {}
    machine.pause(True)  # so the requests arrive in one turn
    for words in ((b"RENAME", one, two), (b"GET", two), (b"INCR", free)):
        send(machine, words, "DC_QUORUM", lambda _, reply, name=words[0]: replies.update({name: reply}))
    machine.pause(False)
    assert world.run(1, lambda: b"INCR" in replies)
    assert replies.pop(b"INCR") == 1
    machine.start_store()
    settled(world)
    if down_s < 1:
        assert replies == {b"RENAME": b"OK", b"GET": b"5"}
    else:
        assert ["nothing was executed" in reply.text for reply in replies.values()] == [True, True]


def test_requests_in_flight_do_not_wait_for_the_absent_node_of_a_single_rack():
    world, asked, owner, key = one_rack()
    partition(world, [owner.member])
    replies = {}
    for words in ((b"APPEND", key.encode(), b"x"), (b"GET", key.encode())):
        send(asked, words, "DC_QUORUM", lambda _, reply, name=words[0]: replies.update({name: reply}))
    assert world.run(2, lambda: len(replies) == 2)
    assert "outcome unknown" in replies[b"APPEND"].text
    assert replies[b"GET"] == b"first"


@pytest.mark.parametrize("level", ["DC_ONE", "DC_QUORUM"])
def test_a_counter_has_no_gap_and_no_error_while_the_node_of_a_single_rack_restarts(level):
    world, asked, owner, key = one_rack()
    assert ask(asked, "DEL", key) == 1
    counts = []

    def count(_outcome=None, reply=0):
        counts.append(reply)
        world.at(1000, send, asked, (b"INCR", key.encode()), level, count)

    count()
    world.run(0.1)
    restart = FAULTS["term"](world, owner)
    world.run(1)
    while_away = len(counts)
    restart()
    world.run(2)
    assert counts == list(range(len(counts)))
    assert len(counts) > while_away + 100, "the node executes the increments again"


def test_the_node_of_a_single_rack_reads_the_writes_of_its_absence_as_soon_as_it_returns():
    world, asked, owner, key = one_rack()
    restart = FAULTS["kill"](world, owner)
    world.run(0.1)
    assert ask(asked, "SET", key, "second") == b"OK"
    restart()
    assert ask(owner, "GET", key) == b"second"


@pytest.mark.parametrize("fault", ["store_empty", "new_machine"])
def test_a_single_rack_that_has_lost_its_data_is_filled_and_serves_no_miss(fault):
    world, one, other = datacenters()
    for number in range(200):
        ask((one, other)[number % 2], "INCR", f"k{number}")
    settled(world)
    FAULTS[fault](world, one)()
    assert [ask(one, "INCR", f"k{number}") for number in range(0, 200, 25)] == [2] * 8
    settled(world)
    assert [ask(one, "GET", key) for key in ("k0", "k1", "k199")] == [b"2", b"1", b"1"]


def test_datacenters_that_have_keys_when_they_first_meet_keep_all_of_them():
    world = World(0, 1, remote=[(1, 1)])
    for machine in world.machines.values():
        for number in range(50):
            machine.store.execute([b"SET", f"{machine.datacenter}:{number}".encode(), b"v"], UNIX_START_US // 1000)
    world.start()
    settled(world)
    assert {len(contents) for shard in world.shards for contents in world.contents(shard).values()} == {100}


def test_the_log_is_trimmed_although_only_one_datacenter_writes(monkeypatch):
    monkeypatch.setattr(exchange, "QUIET_ENTRIES", 20)
    world, one, other = datacenters(limits=Limits(recent_bytes=500))
    for _ in range(100):
        ask(one, "INCR", "n")
    settled(world)
    world.run(2)
    logs = [replica.copy.log for machine in (one, other) for replica in machine.node.replicas.values()]
    assert [log.last - log.first < 40 for log in logs] == [True, True]
    assert world.counts["log_incomplete_merges"] == 0


def test_a_third_datacenter_relays_between_two_that_cannot_reach_each_other():
    world, one, _, three = datacenters(3)
    partition(world, [one.member], [three.member])
    world.run(3)
    ask(one, "INCR", "n")
    ask(three, "INCR", "n")
    settled(world)
    assert ask(three, "GET", "n") == b"2"
