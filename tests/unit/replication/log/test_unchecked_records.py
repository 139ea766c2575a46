"""A follower's datastore returns to an earlier transaction, whatever its log has kept."""

from itertools import product

import pytest

from dynomite_mp.datastore.redis.script_journal import UNFINISHED_MARK
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import AT_MAJORITY, Contents
from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Transaction
from tests.sim.log.runs import ask, differences, settle, started
from tests.sim.log.scripts import flush, leader_first, replica_of, stored
from tests.sim.log.store import Store
from tests.sim.log.world import World

RENEWALS = (["PERSIST {k}"], ["PERSIST {k}", "SADD {k} b"], ["SUNIONSTORE {k}copy {k}", "PERSIST {k}"])


def write(machine, commands):
    for text in commands:
        assert ask(machine, *text.split(), level="DC_QUORUM") > 0


def renewed_too_late(commands, *, is_killed, later_writes):
    """Return a follower whose key has expired before those commands, and the states of its datastore from then on."""
    world = World(1, 3, limits=Limits(recent_bytes=2000))
    world.start()
    settle(world)
    leader, follower, _ = leader_first(world)
    write(leader, ["SADD {k} a", "PEXPIRE {k} 1000"])
    world.run(0.2)
    follower.pause(True)
    write(leader, commands)
    world.run(1)
    states = follower.store.states = []
    follower.pause(False)
    if is_killed:
        assert world.run(1, lambda: states, every_us=-1)
        follower.kill()
        follower.start()
    settle(world)
    follower.store.states = None
    write(leader, [f"INCR n{number}" for number in range(later_writes)])
    world.run(2)
    return follower, states


@pytest.mark.parametrize("later_writes", [0, 3, 60], ids=["at the end", "replayed", "trimmed"])
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("commands", RENEWALS, ids=", ".join)
def test_a_follower_reloads_a_renewed_key_from_every_earlier_state(commands, is_killed, later_writes):
    _, states = renewed_too_late(commands, is_killed=is_killed, later_writes=later_writes)
    assert len(states) > 2
    for at in range(len(states)):
        follower, states = renewed_too_late(commands, is_killed=is_killed, later_writes=later_writes)
        follower.stop_store()
        follower.store.keys = states[at]
        follower.start_store()
        follower.world.run(1)
        settle(follower.world)
        assert b"a" in (stored(follower, "{k}") or ()), at
        assert not differences(follower.world)


@pytest.mark.parametrize("lost_writes", [0, 2])
def test_a_follower_stays_whole_if_it_has_checked_its_last_transaction(lost_writes):
    world = started()
    machines = leader, follower, _ = leader_first(world)
    states = follower.store.states = []
    for _ in range(3):
        write(leader, ["INCR n"])
        settle(world)
    for machine in machines:
        machine.kill()
    follower.store.keys = states[-1 - lost_writes]
    follower.start()
    world.run(0.2)
    copy = replica_of(follower).copy
    assert (copy.contents, copy.dirty, stored(follower, "n")) == (Contents.EXACT, {}, b"3")


def stop_all(world):
    for machine in world.machines.values():
        machine.kill()
        machine.has_crashed = True
    world.run(0.1)


def entries_of(machine):
    return machine.disk(machine.world.shards[0]).logs["entries"]


@pytest.mark.parametrize("leads_alone", [False, True])
@pytest.mark.parametrize("lost_entries", [0, 1, 2, 4])
def test_a_whole_replica_is_elected_before_one_with_an_unchecked_record(lost_entries, leads_alone):
    follower, states = renewed_too_late(["PERSIST {k}"], is_killed=False, later_writes=0)
    world = follower.world
    stop_all(world)
    follower.store.keys = states[0]
    entries_of(follower).truncate(entries_of(follower).last - lost_entries)
    follower.start()
    if leads_alone:
        assert ask(follower, "INCR", "n") == 1
    for machine in world.machines.values():
        if machine is not follower:
            machine.has_crashed = not leads_alone
            machine.start()
    settle(world)
    assert [stored(one, "{k}") for one in world.machines.values()] == [{b"a"}] * 3


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_whole_replica_is_elected_before_a_leader_with_a_cut_log(is_interrupted):
    world = started()
    machines = leader, _, lagging = leader_first(world)
    write(leader, ["INCR n"])
    settle(world)
    lagging.kill()
    write(leader, ["INCR n"] * 3)
    stop_all(world)
    entries_of(leader).truncate(entries_of(leader).last - 2)
    if is_interrupted:
        values, key = leader.store.keys.values, RESERVED + world.shards[0].name.encode()
        values |= {key: UNFINISHED_MARK + values[key], b"n": b"3"}
    world.start()
    settle(world)
    assert ([stored(one, "n") for one in machines], world.counts["log_full_syncs"]) == ([b"4"] * 3, 0)


@pytest.mark.parametrize(
    ("damage", "restarts_after"), [*product(["flipped", "trimmed"], range(3)), ("cut", 0), ("cut", 1)]
)  # a kill while it applies another replica's log leaves it ahead of its own, and the rest is only saved
def test_the_last_copy_applies_whole_transactions_to_its_unconfirmed_keys(damage, restarts_after):
    world = started()
    machines = leader, survivor, third = leader_first(world)
    write(leader, ["INCR other", "INCR {k}a"])
    settle(world)
    snapshot, entries, seq = survivor.store.snapshot(), entries_of(survivor), entries_of(survivor).last
    for _ in range(5):
        ask(leader, Transaction(((b"INCR", b"{k}a"), (b"INCR", b"{k}b"))), level="DC_QUORUM")
    settle(world)
    stop_all(world)
    survivor.store.keys, leader.store, third.store = snapshot, Store(), Store()
    if damage == "flipped":
        entries.items[seq - entries.first] = b"damaged", 1
    elif damage == "trimmed":
        entries.trim(seq + 1, 0, 1 << 30)
    else:
        entries.truncate(seq - 2)
    states = survivor.store.states = []
    world.start()
    if restarts_after:
        assert world.run(5, lambda: len(states) == restarts_after, every_us=-1)
        survivor.kill()
        survivor.start()
    settle(world)
    assert [(stored(one, "{k}a"), stored(one, "{k}b")) for one in machines] == [(b"6", b"5")] * 3


def after_power_failure(seed, ends):
    """Return the machines. Each has the datastore and the log that it had after so many writes."""
    world = started(seed)
    machines, states = leader_first(world), []
    for text in ("INCR n", "SADD k a", "PEXPIRE k 2500", "PERSIST k", "SADD k b", "INCR n", "SADD k c"):
        write(machines[0], [text])
        world.run(0.11)
        states.append([(one.store.snapshot(), entries_of(one).last) for one in machines])
    stop_all(world)
    for at, (machine, (in_datastore, in_log)) in enumerate(zip(machines, ends, strict=True)):
        machine.store.keys = states[in_datastore - 1][at][0]
        entries_of(machine).truncate(states[in_log - 1][at][1])
    world.run(3)
    world.start()
    settle(world)
    return machines


@pytest.mark.parametrize("longest", [4, 6, 7])
@pytest.mark.parametrize("others", [(4, 1), (4, 3), (4, 4), (5, 1), (5, 4)], ids=str)
def test_a_late_replay_deletes_no_key_that_another_datastore_has(others, longest):
    machines = after_power_failure(0, [(3, longest), others, others])
    members = {b"a", *[b"b"] * (max(longest, *others) >= 5), *[b"c"] * (longest == 7)}
    is_reported = any(replica_of(one).copy.ballot.has_lost_writes for one in machines)
    assert not differences(machines[0].world)
    assert b"a" in stored(machines[0], "k")
    assert stored(machines[0], "k") == members or (is_reported and others[0] == others[1] + 1)


def test_a_flush_costs_a_follower_with_unconfirmed_keys_no_full_sync():
    world = started()
    leader, follower, _ = leader_first(world)
    write(leader, ["INCR n"] * 3)
    settle(world)
    follower.kill()
    entries_of(follower).truncate(entries_of(follower).last - 2)
    flush(leader, AT_MAJORITY)
    follower.start()
    settle(world)
    assert (stored(follower, "n"), world.counts["log_full_syncs"]) == (None, 0)
