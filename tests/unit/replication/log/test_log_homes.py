"""Home datacenters and causal order, in the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Outcome
from tests.sim.log.datacenters import datacenter_of, remote_differences, settle_all
from tests.sim.log.runs import FAULTS, ask, partition, send, started
from tests.sim.log.scripts import timed

RULE = "prefix job"
LIMITS = Limits(homes=((RULE, "dc1"),))


def datacenters(*sizes, seed=0):
    world = started(seed, *sizes[0], LIMITS, remote=sizes[1:])
    settle_all(world)
    names = world.shards_by_datacenter
    return world, *(next(one for one in world.machines.values() if one.datacenter == name) for name in names)


def move(machine, datacenter, *, is_forced=False):
    machine.happen(machine._life, lambda: machine.node.move_home(RULE, datacenter, is_forced=is_forced))


def homes(world):
    return {name for machine in world.machines.values() if machine.node for name in machine.node.homes()[RULE]}


class Counters:
    """A client at every node that increments a few keys again and again."""

    def __init__(self, world):
        self.world, self.results, self.is_over = world, [], False
        for machine in world.machines.values():
            self._next(machine)

    def _next(self, machine):
        key = b"job:%d" % self.world.rng.randrange(6)

        def done(outcome, reply):
            self.results.append((key, outcome, reply))
            self.world.at(20_000, self._next, machine)

        if not self.is_over:
            send(machine, (b"INCR", key), "DC_QUORUM", done)

    def assert_exact(self):
        self.is_over = True
        settle_all(self.world)
        given = [(key, reply) for key, outcome, reply in self.results if outcome is Outcome.REPLY]
        assert len(set(given)) == len(given) > 50
        assert remote_differences(self.world) == []


@pytest.mark.parametrize("sizes", [((3, 1), (3, 1)), ((1, 2), (1, 3), (1, 1))])
def test_no_value_is_given_twice_while_the_home_moves_back_and_forth(sizes):
    world, first, *_ = datacenters(*sizes)
    counters = Counters(world)
    for target in ("dc2", "dc1", "dc2"):
        world.run(0.4)
        move(first, target)
        assert world.run(5, lambda target=target: homes(world) == {target})
    counters.assert_exact()
    assert {outcome for _, outcome, _ in counters.results} == {Outcome.REPLY}


def test_no_value_is_given_twice_when_the_leader_at_home_is_killed():
    world, *_ = datacenters((3, 1), (3, 1))
    counters = Counters(world)
    world.run(0.5)
    restart = FAULTS["kill"](world, world.leader_of(world.shards[0]))
    world.run(1.5)
    restart()
    counters.assert_exact()


def test_a_client_elsewhere_reads_its_own_write_and_all_before_it_locally():
    world, near, remote = datacenters((3, 1), (3, 1))
    for number in range(5):
        ask(near, "HSET", f"job:{number}", "data", number)
        ask(near, "LPUSH", "jobs", number)
        assert ask(remote, "RPOP", "jobs") == b"%d" % number
        data, first_s = timed(remote, "HGET", f"job:{number}", "data")
        length, second_s = timed(remote, "LLEN", "jobs")
        assert (data, length) == (b"%d" % number, 0) and (first_s + second_s) * 1e6 < world.delay_us


def test_writes_are_refused_while_the_home_is_lost_until_it_is_moved_by_force():
    world, near, remote = datacenters((1, 1), (1, 1))
    assert ask(remote, "SET", "job", 1) == b"OK"
    heal = partition(world, datacenter_of(world, near))
    world.run(5)
    assert "home datacenter" in ask(remote, "INCR", "job").text
    assert (ask(remote, "GET", "job"), ask(remote, "INCR", "other")) == (b"1", 1)
    move(remote, "dc2")
    world.run(1)
    assert remote.node.homes()[RULE] == {"dc1"}
    move(remote, "dc2", is_forced=True)
    world.run(1)
    assert ask(remote, "INCR", "job") == 2
    heal()
    settle_all(world)
    assert (homes(world), ask(near, "INCR", "job")) == ({"dc2"}, 3)


def keys_of_shards(world):
    names = [b"job:%d" % number for number in range(20)]
    return [next(filter(world.keys_in(shard), names)).decode() for shard in world.shards_by_datacenter["dc1"]]


def half_moved(*sizes):
    """Moves the home to dc2 while dc1's second shard is partitioned. Also returns a key of each shard of dc1."""
    world, _, *others = datacenters((1, 2), *sizes)
    away = world.leader_of(world.shards_by_datacenter["dc1"][1])
    heal = partition(world, [away.member])
    world.run(3)
    move(others[0], "dc2")
    world.run(1)
    return world, away, others, heal, keys_of_shards(world)


def test_a_forced_move_completes_one_that_a_lost_shard_has_left_unfinished():
    world, _, (remote,), _, (moved, left) = half_moved((1, 1))
    assert remote.node.homes()[RULE] == {"dc1", "dc2"} and ask(remote, "INCR", moved) == 1
    assert "home datacenter" in ask(remote, "INCR", left).text
    assert "home datacenter" in ask(remote, "RENAME", moved, left).text
    move(remote, "dc2", is_forced=True)
    world.run(1)
    assert remote.node.homes()[RULE] == {"dc2"} and ask(remote, "INCR", left) == 1


@pytest.mark.parametrize("target", ["dc1", "dc2", "dc3"])
def test_a_second_move_takes_no_key_from_a_partitioned_shard(target):
    world, away, (second, third), heal, (_, left) = half_moved((1, 1), (1, 1))
    move(second, "dc3")
    world.run(1)
    assert ask(away, "INCR", left) == 1 and "home datacenter" in ask(third, "INCR", left).text
    heal()
    for _ in range(2):
        settle_all(world)
        move(second, target)
    assert world.run(5, lambda: homes(world) == {target}) and ask(third, "INCR", left) == 2


def test_a_write_whose_keys_span_the_shards_of_its_home_is_refused_with_that_reason():
    world, _, remote = datacenters((1, 2), (1, 1))
    assert "different nodes" in ask(remote, "RENAME", *keys_of_shards(world)).text


def test_a_moved_home_stays_moved_when_all_nodes_restart():
    world, near, remote = datacenters((1, 1), (1, 1))
    move(near, "dc2")
    settle_all(world)
    for restart in [FAULTS["kill"](world, machine) for machine in (near, remote)]:
        restart()
    settle_all(world)
    assert homes(world) == {"dc2"}


def test_a_lock_for_every_datacenter_has_one_winner():
    world, *machines = datacenters((3, 1), (3, 1))
    replies = []
    for machine in machines:
        words = b"SET", b"lock", machine.datacenter.encode(), b"NX"
        send(machine, words, "DC_EACH_SAFE_QUORUM", lambda _, reply: replies.append(reply))
    assert world.run(5, lambda: len(replies) == 2)
    assert set(replies) == {b"OK", None}


def test_a_write_is_merged_behind_the_write_of_a_third_datacenter_that_it_has_seen():
    world, one, two, three = datacenters((1, 1), (1, 1), (1, 1))
    partition(world, [one.member], [three.member])  # their frames go by way of the second, once that is noticed
    ask(three, "LPUSH", "queue", "a")
    assert world.run(1, lambda: two.store.keys.get(b"queue"))
    assert ask(two, "RPOP", "queue") == b"a"
    settle_all(world)
    assert (remote_differences(world), ask(one, "LLEN", "queue")) == ([], 0)


def test_a_large_value_travels_once_although_both_sides_keep_writing_it():
    world, one, other = datacenters((1, 1), (1, 1))
    ask(one, "SET", "text", "x" * 10_000)
    settle_all(world)
    for _ in range(40):
        for machine in (one, other):
            ask(machine, "APPEND", "text", machine.datacenter)
        world.run(0.02)
    settle_all(world)
    logs = [replica.copy.log for machine in (one, other) for replica in machine.node.replicas.values()]
    sizes = [len(write[4]) for log in logs for page in log.pages(0) for entry in page
             for operation in entry.operations for write in operation[4]]  # fmt: skip
    assert remote_differences(world) == []
    assert sum(size > 10_000 for size in sizes) <= 2
    assert world.counts["other", "the later value wins"] > 40


def test_a_write_that_has_overtaken_one_of_an_absent_datacenter_is_corrected_when_that_returns():
    world, one, two, three = datacenters((1, 1), (1, 1), (1, 1))
    heals = [partition(world, [one.member], [three.member])]
    ask(three, "LPUSH", "queue", "a")
    assert world.run(1, lambda: two.store.keys.get(b"queue"))
    heals.append(partition(world, [two.member], [three.member]))
    assert (ask(two, "RPOP", "queue"), ask(two, "SET", "later", 1)) == (b"a", b"OK")
    assert world.run(5, lambda: one.store.keys.get(b"later"))
    for heal in heals:
        heal()
    settle_all(world)
    assert (remote_differences(world), ask(one, "LLEN", "queue")) == ([], 0)
