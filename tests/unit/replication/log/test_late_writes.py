"""A SET that is answered from an outbox, and that writes at other nodes overtake on its way to the leader."""

import functools
import random

import pytest

from dynomite_mp.datastore.redis.key_conflicts import KeyConflicts
from dynomite_mp.datastore.redis.late_overwrites import attempt_of, merge_late
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.entries import DEADLINE, MODIFY, OVERWRITE, Entry
from dynomite_mp.protocol.log.messages import AT_MAJORITY, BLIND
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.key_histories import KeyHistories
from dynomite_mp.replication.log.overtaking import Overtaking
from dynomite_mp.replication.log.overwrites import Acknowledgement, packed_uncertainty
from dynomite_mp.replication.log.scans import Scan
from tests.sim.log.datacenters import remote_differences, settle_all
from tests.sim.log.runs import FAULTS, Asker, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, slow_down, stored

CASES = {
    "increments": ("old", ["INCR k", "INCRBY k 10"], b"16", False),
    "increments of a new key": (None, ["INCR k", "INCR k"], b"7", False),
    "expiry": ("old", ["PEXPIRE k 100000"], b"5", True),
    "expiry of a new key": (None, ["PEXPIRE k 100000"], b"5", True),
    "GETEX of a new key": (None, ["GETEX k PX 100000"], b"5", True),
    "both": (None, ["INCR k", "PEXPIRE k 100000", "APPEND k 0"], b"60", True),
    "expiry that is undone": (None, ["PEXPIRE k 100000", "INCR k", "PEXPIRE k 200000", "PERSIST k"], b"6", False),
    "deletion": ("old", ["INCR k", "DEL k", "INCR k"], b"1", False),
}


def send_all(machine, calls, keys, is_transaction):
    if is_transaction:
        wrapped = transactions.wrap(keys, transactions.PLAIN, [request(*words) for words in calls])
        machine.ask(wrapped, keys, True, AT_MAJORITY, Asker(id))
    else:
        for words in calls:
            send(machine, words, "DC_ONE", lambda *_: None)


def overtake(world, old, commands):
    leader, first, second = leader_first(world)[:3]
    if old:
        ask(second, "SET", "k", 100, level="DC_QUORUM")
        ask(second, "INCRBY", "k", 1000)  # it has ended before the SET, so it is not repeated
    deliver = delay_overwrites(first)
    assert ask(first, "SET", "k", 5) == b"OK"
    for text in commands:
        ask(second, *text.split())
    return leader, first, second, deliver


@pytest.mark.parametrize(("old", "commands", "value", "expires"), CASES.values(), ids=CASES)
@pytest.mark.parametrize("remote", [(), [(1, 1)]], ids=["one datacenter", "two"])
def test_later_writes_are_applied_on_top(old, commands, value, expires, remote):
    world = started(remote=remote)
    settle_all(world)
    leader, _, _, deliver = overtake(world, old, commands)
    deliver()
    settle_all(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k") > 0) == (value, expires)
    assert (remote_differences if remote else differences)(world) == []


RENAMES = {
    "RENAME k t": {"t": b"5"},
    "INCR k; RENAME k t; INCRBY t 10": {"t": b"16"},
    "SET t 1; INCR t; RENAME k t": {"t": b"5"},
    "PEXPIRE t 1; RENAME k t": {"t": b"5"},
    "RENAME k t; INCR t; RENAME t u; INCR u; INCR t": {"t": b"1", "u": b"7"},
    "RENAME k t; RENAME t k": {"k": b"5"},
    "RENAME k t; SET k 8": {"k": b"8", "t": b"5"},
    "RENAME k t; INCR k": {"k": b"1", "t": b"5"},
    "SET k 8; RENAME k t": {"t": b"8"},
    "RENAME k t; SET t 8": {"t": b"8"},
    "RENAME k t; DEL t": {},
    "RENAME k t; SET u 8; RENAME u t": {"t": b"8"},
}


@pytest.mark.parametrize(("commands", "values"), RENAMES.items(), ids=RENAMES)
@pytest.mark.parametrize("remote", [(), [(1, 1)]], ids=["one datacenter", "two"])
def test_the_value_follows_a_later_rename(commands, values, remote):
    world = started(remote=remote)
    settle_all(world)
    leader, _, second, deliver = overtake(world, "old", [])
    for text in commands.split(";"):
        ask(second, *text.split(), level="DC_QUORUM")
    deliver()
    settle_all(world)
    assert {key: value for key in "ktu" if (value := stored(leader, key))} == values
    assert (remote_differences if remote else differences)(world) == []


@pytest.mark.parametrize(("command", "value"), [("SET u 8", b"8"), ("INCR u", b"6"), ("DEL u", None)])
def test_writes_after_two_renames_in_one_entry_stay(command, value):
    world = started()
    leader, first, second, _ = overtake(world, "old", [])
    first.kill()
    calls, keys, replies = [request(b"RENAME", b"k", b"t"), request(b"RENAME", b"t", b"u")], [b"k", b"t", b"u"], []
    second.ask(transactions.wrap(keys, transactions.PLAIN, calls), keys, True, AT_MAJORITY, Asker(replies.append))
    assert world.run(3, lambda: replies)
    ask(second, *command.split())
    world.run(3)
    first.start()
    settle(world)
    assert (stored(leader, "u"), differences(world)) == (value, [])


PERSISTS = {
    "PERSIST k; RENAME k t": False,
    "RENAME k t; PERSIST t": False,
    "RENAME k u; PERSIST u; RENAME u t": False,
    "PERSIST t; RENAME k t": True,
    "RENAME k t; PERSIST k": True,
}


@pytest.mark.parametrize(("commands", "expires"), PERSISTS.items(), ids=PERSISTS)
@pytest.mark.parametrize("is_pipeline", [False, True])
def test_a_persist_follows_the_value_through_a_rename(commands, expires, is_pipeline):
    world = started()
    leader, first, second = leader_first(world)
    ask(second, "INCR", "k")
    deliver = delay_overwrites(first)
    assert ask(first, "SET", "k", 5, "PX", 100000) == b"OK"
    for text in commands.encode().split(b";"):
        send(second, tuple(text.split()), "DC_ONE", lambda *_: None)
        if not is_pipeline:
            world.run(0.05)
    world.run(0.05)
    deliver()
    settle(world)
    assert (stored(leader, "t"), ask(leader, "PTTL", "t") > 0, differences(world)) == (b"5", expires, [])


def test_a_later_flush_stays_if_it_waits_at_the_leader_with_the_set():
    world = started()
    leader, _, second, deliver = overtake(world, "old", [])
    leader.pause_store(True)
    send(leader, (b"INCR", b"other"), "DC_ONE", lambda *_: None)
    world.run(0.02)
    second.ask(transactions.wrap([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, AT_MAJORITY, Asker(id))
    world.run(0.02)
    deliver()
    world.run(0.02)
    leader.pause_store(False)
    settle(world)
    assert stored(leader, "k") is None


def test_an_expiry_in_a_transaction_is_applied_on_top():
    world = started()
    leader, _, second, deliver = overtake(world, None, [])
    calls = [request(b"GET", b"k"), request(b"PEXPIRE", b"k", 100000)]
    replies = []
    second.ask(transactions.wrap([b"k"], transactions.PLAIN, calls), [b"k"], True, AT_MAJORITY, Asker(replies.append))
    assert world.run(1, lambda: replies)
    deliver()
    settle_all(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k") > 0, differences(world)) == (b"5", True, [])


@pytest.mark.parametrize(("old", "commands", "value", "expires"), CASES.values(), ids=CASES)
def test_writes_within_the_uncertainty_of_the_clocks_count_as_later(old, commands, value, expires):
    world = started()
    leader, first, _ = leader_first(world)
    slow_down(world, first, leader, 50_000)
    overtake(world, old, commands)[-1]()
    settle(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k") > 0) == (value, expires)


@pytest.mark.parametrize("command", ["INCR k", "DEL k", "PEXPIRE k 100000", "SET k 1"])
def test_a_write_that_had_ended_counts_as_earlier_however_uncertain_the_clocks_are(command):
    world = started()
    leader, first, second = leader_first(world)
    slow_down(world, leader, first, 5000)
    ask(second, *command.split())
    assert ask(first, "SET", "k", 5) == b"OK"
    settle(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k")) == (b"5", -1)


def test_a_later_flush_stays():
    world = started()
    leader, _, second, deliver = overtake(world, "old", [])
    second.ask(transactions.wrap([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, AT_MAJORITY, Asker(id))
    assert world.run(1, lambda: stored(leader, "k") is None)
    deliver()
    settle(world)
    assert stored(leader, "k") is None


@pytest.mark.parametrize(("command", "kept"), [(b"FLUSHDB", [1]), (b"FLUSHALL", []), (b"UNLINK position", [0, 1])])
def test_a_write_without_keys_ends_only_the_sets_of_the_databases_that_it_empties(command, kept):
    sets = [(OVERWRITE, number, (named(number, b"k"),), request(b"SET", b"k", 5), b"", 0) for number in (0, 1)]
    entry = Entry(1, 1, 0, [(2, 1, 20, None, [(MODIFY, 0, (), request(*command.split()), b"", 0)], 0)])
    datastore = replica_of(leader_first(started())[0]).copy.datastore
    overtaking = Overtaking(datastore, 1, [Request(1, BLIND, 0, 0, sets, 0, 10)])
    overtaking.read(entry, {})
    histories = KeyHistories(datastore, sets, acknowledged := Acknowledgement(1, 0, 10, 0), False, 0, False)
    for operation in overtaking.later_than(acknowledged, [one[2][0] for one in sets]):
        histories.add(*operation)
    writes = histories.merged(set(), 0)
    assert writes == [sets[number] for number in kept]


def test_a_new_leader_finds_the_later_writes_in_its_log():
    world = started()
    leader, first, second, _ = overtake(world, "old", ["INCR k", "INCR k"])
    first.kill()
    world.run(3)
    FAULTS["kill"](world, leader)()
    world.run(1)
    first.start()
    settle(world)
    assert stored(second, "k") == b"7" and differences(world) == []


@pytest.mark.parametrize("absence", ["kill", "partition"])
def test_clients_are_served_while_the_leader_reads_its_log_for_a_returning_node(absence, monkeypatch):
    world = started()
    leader, first, second, deliver = overtake(world, "old", ["INCR k"])
    if absence == "kill":
        end = FAULTS["kill"](world, first)
    else:
        end = partition(world, [first.member])
        deliver()
        world.run(2)
        assert ask(first, "INCR", "n") == 1
    for _ in range(400):
        ask(second, "INCR", "missed", level="DC_QUORUM")
    world.run(3)
    progress, next_entries = [], Scan.next_entries
    log = replica_of(leader).copy.log

    def noted(scan, entries):
        send(leader, (b"INCR", b"other"), "DC_ONE", lambda *_: None)
        progress.append((scan.seq, log.last))
        return next_entries(scan, entries)

    monkeypatch.setattr(Scan, "next_entries", noted)
    end()
    settle(world)
    monkeypatch.undo()
    settle(world)
    assert len({last for _, last in progress}) > 3
    assert stored(second, "k") == b"6" and differences(world) == []


AROUND_A_DEADLINE = {
    "an increment expires with the SET": (["INCR k"], [], None, False),
    "a new counter": ([], ["INCR k"], b"1", False),
    "increments on both sides": (["INCR k"], ["INCR k", "INCR k"], b"2", False),
    "a new counter that expires": ([], ["INCR k", "PEXPIRE k 100000"], b"1", True),
    "a new lock that is renewed": ([], ["SET k 7 NX PX 50000", "PEXPIRE k 100000"], b"7", True),
    "a renewal": (["INCR k", "PEXPIRE k 100000"], ["INCR k"], b"7", True),
    "a later deadline that has passed": (["INCR k", "PEXPIRE k 100"], ["INCR k"], b"1", False),
}


def deliver_after_deadline(world, before, after):
    leader, first, second = leader_first(world)
    deliver = delay_overwrites(first)
    assert ask(first, "SET", "k", 5, "PX", 500) == b"OK"
    for commands in (before, after):
        for text in commands:
            ask(second, *text.split())
        world.run(0.7)
    deliver()
    settle(world)
    assert differences(world) == []
    return leader


@pytest.mark.parametrize(("before", "after", "value", "expires"), AROUND_A_DEADLINE.values(), ids=AROUND_A_DEADLINE)
def test_the_deadline_of_a_late_set_deletes_exactly_the_writes_before_it(before, after, value, expires):
    leader = deliver_after_deadline(started(), before, after)
    assert (ask(leader, "GET", "k"), ask(leader, "PTTL", "k") > 0) == (value, expires)


def test_a_list_that_was_created_after_the_deadline_stays():
    assert ask(deliver_after_deadline(started(), [], ["RPUSH k a"]), "LPOP", "k") == b"a"


def test_a_persist_is_repeated_together_with_an_increment():
    world = started()
    leader, first, second = leader_first(world)
    deliver = delay_overwrites(first)
    ask(first, "SET", "k", 5, "PX", 100000)
    ask(second, "INCR", "k")
    ask(second, "PERSIST", "k")
    deliver()
    settle(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k")) == (b"6", -1)


@pytest.mark.parametrize("is_transaction", [False, True])
def test_an_expiry_is_repeated_if_it_ran_with_a_large_write(is_transaction):
    world = started()
    leader, _, second, deliver = overtake(world, None, [])
    calls, keys = [(b"PEXPIRE", b"k", b"100000"), (b"APPEND", b"large", b"x" * 100_000)], [b"k", b"large"]
    send_all(second, calls, keys, is_transaction)
    assert world.run(1, lambda: stored(leader, "large"))
    deliver()
    settle(world)
    assert ask(leader, "PTTL", "k") > 0


RENEWED_KEYS = {
    "PEXPIRE new 90000; RENAME o t": "new",
    "RENAME o t; PEXPIRE new 90000": "new",
    "PERSIST k; RENAME k t": "t",
    "INCR o; RENAME k t; PERSIST t; RENAME t u": "u",
    "PEXPIRE o 50000; INCR o; RENAME k t; PERSIST t; RENAME t u": "u",
}


@pytest.mark.parametrize(("text", "key"), RENEWED_KEYS.items())
@pytest.mark.parametrize("is_transaction", [False, True])
def test_an_expiry_without_effect_keeps_its_place_among_the_writes(text, key, is_transaction):
    world = started()
    leader, first, second = leader_first(world)
    ask(first, "MSET", "k", 1, "o", 2, level="DC_QUORUM")
    deliver = delay_overwrites(first)
    for late in ("k", "new"):
        ask(first, "SET", late, 5, "PX", 30000)
    calls = [*(tuple(one.encode().split()) for one in text.split(";")), (b"APPEND", b"large", b"x" * 100_000)]
    send_all(second, calls, [b"k", b"new", b"o", b"t", b"u", b"large"], is_transaction)
    assert world.run(1, lambda: stored(leader, "large"))
    deliver()
    settle(world)
    assert (stored(leader, key), 0 < ask(leader, "PTTL", key) <= 30000) == (b"5", False)
    assert differences(world) == []


@pytest.mark.parametrize(
    ("own", "command", "deadline"),
    [
        (0, "EXPIRE k 9 NX", 10_000), (5000, "EXPIRE k 9 NX", 5000), (0, "EXPIRE k 9 xx", 0), (0, "EXPIRE k 9 GT", 0),
        (5000, "PEXPIREAT k 7000 XX GT", 7000), (0, "EXPIREAT k 9 LT", 9000), (5000, "GETEX k PERSIST", 0),
        (0, "GETEX k exat 9", 9000), (500, "PERSIST k", 500), (0, "GETEX k EX 0", 0), (0, "EXPIRE k 9 NX LT", 0),
        (0, "EXPIRE k soon", 0), (5000, "GETEX k", 5000), (0, "EXPIRE k 9223372036854775807", 0),
    ],
)  # fmt: skip
def test_a_change_of_the_deadline_is_checked_against_the_late_set(own, command, deadline):
    history = [(1, (OVERWRITE, 0, (b"k",), request(b"SET", b"k", 5, *([b"PXAT", own] if own else [])), b"", own))]
    if attempt := attempt_of(request(*command.encode().split()), 1000):
        history.append((1_000_000, attempt))
    assert merge_late(KeyConflicts(), history, 1000)[-1][DEADLINE] == deadline


RANDOM_COMMANDS = [
    *["INCR K"] * 3, "APPEND K 1", "PEXPIRE K 150", "PEXPIRE K 250", "PEXPIRE K 90000", "PEXPIRE K 0", "PERSIST K",
    "GETEX K PX 50000", "DEL K", *["wait"] * 4,
]  # fmt: skip


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("remote", [(), [(1, 1)]], ids=["one datacenter", "two"])
def test_a_late_set_has_the_result_of_a_timely_one(seed, remote):
    """Each random history runs on two keys. A renewal that succeeds only on the late one keeps it, so that history is
    not compared."""
    rng, world = random.Random(seed), started(remote=remote)
    world.latency_us = lambda: 50
    settle_all(world)
    world.run = functools.partial(world.run, every_us=-1)  # so that no time passes after a reply
    leader, first, second = leader_first(world)[:3]
    for number in range(10):
        timely, late = keys = f"timely{number}", f"late{number}"
        old, expiry = (rng.choice(options) for options in ((None, (), ("PX", 70000)), ((), ("PX", 150), ("PX", 30000))))
        for key in keys if old is not None else ():
            ask(second, "SET", key, 100, *old, level="DC_QUORUM")
        ask(second, "SET", timely, 5, *expiry, level="DC_QUORUM")
        deliver = delay_overwrites(first)
        ask(first, "SET", late, 5, *expiry)
        history, is_renewed = rng.choices(RANDOM_COMMANDS, k=rng.randrange(1, 8)), False
        for text in history:
            if text == "wait":
                world.run(0.1)
            else:
                is_gone = stored(leader, timely) is None
                replies = [ask(second, *text.replace("K", key).split()) for key in keys]
                is_renewed |= is_gone and text[0] in "PG" and bool(replies[1])
        deliver()
        world.run(0.5)
        results = [(ask(leader, "GET", key), (ask(leader, "PTTL", key) + 9000) // 10000) for key in keys]
        assert is_renewed or results[0] == results[1], (old, expiry, history)
    settle_all(world)
    assert (remote_differences if remote else differences)(world) == []


def test_an_earlier_set_of_the_same_outbox_is_no_change_of_an_operand():
    """Its timestamp is an upper bound, so it can exceed that of the BITOP."""
    datastore = replica_of(leader_first(started())[0]).copy.datastore
    target, operand = ((OVERWRITE, 0, (key,), request("SET", key, 4), b"", 0) for key in (b"k", b"o"))
    histories = KeyHistories(datastore, [target], Acknowledgement(1, 0, 30, 20), True, 0, False)
    histories.add(2, 20, None, [(MODIFY, 0, (b"k", b"k", b"o"), request("BITOP", "OR", "k", "k", "o"), b"", 0)])
    histories.add(1, 25, b"", [operand])
    assert histories.merged(set(), 0)[:1] == [target]


@pytest.mark.parametrize("is_set_last", [False, True])
@pytest.mark.parametrize("commands", ["DEL k", "INCR k; DEL k", "RENAME o k", "RENAME k o"])
def test_a_set_behind_a_slow_link_keeps_its_order_with_an_overwrite(commands, is_set_last):
    world = started()
    leader, first, _ = leader_first(world)
    for key in "ko":
        ask(leader, "INCR", key)
    slow_down(world, leader, first, 30_000)
    slow_down(world, first, leader, 30_000)
    steps = [(leader, one) for one in commands.split(";")]
    steps.insert(len(steps) * is_set_last, (first, "SET k 5"))
    for machine, text in steps:
        ask(machine, *text.split())
    world.run(2)
    assert (stored(leader, "k") == b"5") == is_set_last


BEHIND_SLOW_LINK = {
    "SET k 7 KEEPTTL; late": b"5",
    "PEXPIRE k 0; late": b"5",
    "INCR k; DEL k; late": b"5",
    "INCR k; SET k 3; late": b"5",
    "late; SET k 7 KEEPTTL": b"7",
    "late; PEXPIRE k 0": None,
    "late; DEL k; SET k 3": b"3",
    "late; PEXPIRE k 0; SET k 3": b"3",
    "DEL k; late; INCR k": b"6",
}


@pytest.mark.parametrize(("commands", "value"), BEHIND_SLOW_LINK.items())
def test_a_set_behind_a_slow_link_among_several_writes(commands, value):
    world = started()
    leader, first, _ = leader_first(world)
    ask(leader, "INCR", "k")
    slow_down(world, leader, first, 60_000)
    slow_down(world, first, leader, 60_000)
    for text in commands.split("; "):
        machine, words = (first, [b"SET", b"k", b"5"]) if text == "late" else (leader, text.encode().split())
        send(machine, words, "DC_ONE", lambda *_: None)
        world.run(0.003)
    world.run(2)
    assert stored(leader, "k") == value


@pytest.mark.parametrize(
    "other", [(MODIFY, 1, (), request("FLUSHDB"), b"", 0), (MODIFY, 0, (b"k", b"t"), request("COPY", "k", "t"), b"", 0)]
)
def test_a_clock_that_is_ahead_drops_no_increment_of_a_key_that_was_not_replaced(other):
    datastore = replica_of(leader_first(started())[0]).copy.datastore
    late = OVERWRITE, 0, (b"k",), request("SET", "k", 4), b"", 0
    acknowledged = Acknowledgement(1, 0, 50, packed_uncertainty(10, 40, 50))
    histories = KeyHistories(datastore, [late], acknowledged, True, 0, False)
    histories.add(2, 20, None, [(MODIFY, 0, (b"k",), request("INCR", "k"), b"", 0)])
    histories.add(2, 30, None, [other])
    assert len(histories.merged(set(), 0)) == 2


def test_an_old_set_gets_no_increment_that_a_concurrent_set_has_replaced():
    world = started()
    leader, first, _ = leader_first(world)
    slow_down(world, leader, first, 30_000)
    slow_down(world, first, leader, 30_000)
    deliver = delay_overwrites(first)
    for machine, text in (leader, "INCR k"), (leader, "SET k 3"), (first, "SET k 10"):
        send(machine, text.encode().split(), "DC_ONE", lambda *_: None)
        world.run(0.003)
    world.run(4)
    deliver()
    world.run(3)
    assert stored(leader, "k") == b"10"
