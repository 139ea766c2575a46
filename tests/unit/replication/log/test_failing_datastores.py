"""Datastores that crash in a request or in a copy, and values that are large."""

import pytest

from dynomite_mp.protocol.log.framing import opened, pieces_of
from dynomite_mp.protocol.log.messages import Append
from dynomite_mp.replication.copy import Source
from dynomite_mp.replication.log import local_copy
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.stored_state import FORMAT, Record, record_in
from dynomite_mp.replication.pager import PAGE_BYTES_MOST
from tests.kit.operations import Outcome, Transaction
from tests.sim.log.datacenters import replied
from tests.sim.log.runs import FAULTS, ask, differences, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.sim.log.store_commands import Keys
from tests.sim.log.world import World
from tests.unit.replication.log.test_recovery import QUORUM, SHORT_LOG, lose_position, replace_disk, write


@pytest.mark.parametrize(("words", "crashes"), [((b"SUNIONSTORE", b"fatal", b"fatal"), 1), ((b"INCR", b"fatal"), 2)])
def test_a_request_that_crashes_datastores_never_reaches_a_third(words, crashes):
    world, crashed, outcomes = started(), [], []

    def crash_in_it(machine, serve):
        def served(shard, connection, exchange):
            if b"fatal" not in exchange.payload:
                return serve(shard, connection, exchange)
            crashed.append(machine)
            machine.stop_store()
            return world.at(300_000, machine.start_store)

        machine._serve = served

    for machine in world.machines.values():
        crash_in_it(machine, machine._serve)
    send(leader_first(world)[1], words, "DC_QUORUM", lambda outcome, _: outcomes.append(outcome))
    world.run(6)
    assert (len(crashed), outcomes) == (crashes, [Outcome.UNKNOWN])


@pytest.mark.parametrize("is_logged", [True, False])
def test_a_leader_that_has_lost_its_position_does_not_execute_a_request_again(is_logged):
    world, outcomes = started(racks=2), []
    leader, follower = leader_first(world)
    follower.stop_store()
    last = replica_of(leader).copy.log.last
    send(follower, (b"INCR", b"n"), "DC_QUORUM", lambda outcome, _: outcomes.append(outcome))
    log = replica_of(leader).copy.log
    assert world.run(1, lambda: stored(leader, "n") and log.last == last + is_logged, every_us=0)
    lose_position(leader)
    follower.store.keys = Keys()
    follower.start_store()
    leader.start()
    world.run(1)
    settle(world)
    assert (stored(leader, "n"), outcomes, differences(world)) == (b"1", [Outcome.UNKNOWN], [])


@pytest.mark.parametrize(("size_bytes", "sources"), [(500_000_000, 1), (100, 2)], ids=["large", "hung"])
def test_a_sync_keeps_a_source_while_the_size_of_a_value_explains_its_silence(size_bytes, sources):
    world, dumped = started(), []
    leader, follower, victim = leader_first(world)
    ask(leader, "SADD", "large", "x", **QUORUM)

    def dump_slowly(machine, serve, answer):
        def served(shard, connection, exchange):
            is_dump = b"DUMP" in exchange.payload and b"large" in exchange.payload
            dumped.extend([machine] * is_dump)
            return world.at(12_000_000 * (is_dump and machine is follower), serve, shard, connection, exchange)

        def answered(connection, payload, now_ms):
            replies = answer(connection, payload, now_ms)
            return [b":%d\r\n" % size_bytes] * len(replies) if b"USAGE" in payload else replies

        machine._serve, machine.store.serve = served, answered

    for machine in (leader, follower):
        dump_slowly(machine, machine._serve, machine.store.serve)
    lose_position(victim)
    victim.start()
    world.run(14)
    settle(world)
    assert (dumped, differences(world)) == ([follower, leader][:sources], [])


def test_a_reload_replaces_a_value_of_several_messages_in_one_step():
    world, value = started(), b"x" * 20_000_000
    victim = leader_first(world)[1]
    for machine in world.machines.values():
        machine.store.keys.values[b"large"] = b"old" if machine is victim else value
    victim.happen(victim._life, replica_of(victim).reload, [b"large"])
    assert world.run(10, lambda: stored(victim, "large") != b"old", every_us=0)
    assert len(stored(victim, "large")) == len(value)


def test_a_page_stays_small_when_large_values_follow_small_ones(monkeypatch):
    world, sizes, send_values = started(limits=Limits(log_bytes=200_000, recent_bytes=500)), [], Source.send_in_parts
    leader, _, victim = leader_first(world)
    end = FAULTS["kill"](world, victim)
    write(leader, 240)
    for number in range(80):
        ask(leader, "SET", f"large{number}", "x" * 300_000, **QUORUM)
    for _ in range(3):
        ask(leader, "SET", "pad", "x" * 100_000, **QUORUM)
    world.run(3)

    def measured(source, values, send):
        sizes.append(sum(len(one[3]) for one in values.writes))
        return send_values(source, values, send)

    monkeypatch.setattr(Source, "send_in_parts", measured)
    end()
    settle(world)
    assert sum(sizes) > 80 * 300_000 and max(sizes) < 1.2 * PAGE_BYTES_MOST and differences(world) == []


@pytest.mark.parametrize(("size_bytes", "elections"), [(60_000_000, 1), (1000, 2)])
def test_a_leader_that_copies_a_large_value_may_be_silent_for_longer(size_bytes, elections):
    world = started()
    leader = leader_first(world)[0]
    leader.happen(leader._life, leader.node.note_large, size_bytes)
    end = FAULTS["pause"](world, leader)
    world.run(2)
    end()
    settle(world)
    assert world.counts["log_elections"] == elections


@pytest.mark.parametrize("loading", [slice(1), slice(1, 3)], ids=["leader", "followers"])
def test_requests_wait_while_a_datastore_loads_a_large_value(loading):
    world, replies = started(), []
    machines = leader_first(world)
    ends = [FAULTS["store_pause"](world, one) for one in machines[loading]]
    for words in ((b"INCR", b"n"), (b"GET", b"n")):
        send(machines[1], words, "DC_QUORUM", lambda _, reply: replies.append(reply))
    for _ in range(60):
        for one in machines[loading]:
            one.happen(one._life, one.node.note_datastore_progress, 10_000_000)
        world.run(0.2)
    for end in ends:
        end()
    settle(world)
    assert (replies, world.counts["log_elections"]) == ([1, b"1"], 1)


def test_a_frame_in_pieces_is_the_same_frame():
    append = Append(3, 2**40, (b"one", b"x" * 70_000), 7, 5, 1)
    assert opened(b"".join(pieces_of("sender", "shard", append))) == ("sender", [("shard", append)])


def test_no_flipped_bit_makes_another_position():
    stored_bytes = Record(FORMAT, 2**50, 1, 6, 5, (b"k",), 0, {}, {2**41: 3}).stored()
    flips = ((at, 1 << bit) for at in range(len(stored_bytes)) for bit in range(8))
    damaged = (stored_bytes[:at] + bytes([stored_bytes[at] ^ mask]) + stored_bytes[at + 1 :] for at, mask in flips)
    assert record_in(stored_bytes).seq == 6 and not any(map(record_in, damaged))


@pytest.mark.parametrize(("has_whole_replica", "is_kept", "is_reported"), [(1, 1, 0), (0, 1, 1), (0, 0, 0)])
def test_a_replay_after_a_deadline_deletes_no_key_silently(has_whole_replica, is_kept, is_reported):
    world = started()
    a, b, c = machines = leader_first(world)
    world.run(0.5)
    older = {machine: machine.store.snapshot() for machine in machines}
    for text in ("RPUSH order book", "PEXPIRE order 500", "RPUSH order paid", *["PERSIST order"] * is_kept, "INCR n"):
        ask(a, *text.split(), **QUORUM)
    world.run(1)
    c.kill()
    ask(a, "INCR", "n", **QUORUM)
    for machine in machines[: 3 - has_whole_replica]:
        machine.kill()
        machine.store.keys = older[machine]
    for machine in machines:
        machine.start()
    settle(world)
    assert (stored(b, "n"), stored(b, "order")) == (b"2", [b"book", b"paid"] if has_whole_replica else None)
    assert any(replica_of(one).copy.ballot.has_lost_writes for one in machines) == is_reported


@pytest.mark.parametrize("is_created_again", [False, True])
def test_a_late_replay_reports_a_key_that_one_entry_has_emptied_and_created_again(is_created_again):
    world = started()
    machines = leader_first(world)
    for text in ("RPUSH jobs old", "PEXPIRE jobs 800"):
        ask(machines[0], *text.split(), **QUORUM)
    world.run(0.1)
    older = {machine: machine.store.snapshot() for machine in machines}
    commands = (b"LPOP", b"jobs"), (b"RPUSH", b"jobs", b"new")
    replied(machines[0], Transaction(commands if is_created_again else commands[::-1]))
    world.run(1)
    for machine in machines:
        machine.kill()
        machine.store.keys = older[machine]
    world.start()
    settle(world)
    assert any(replica_of(one).copy.ballot.has_lost_writes for one in machines) == is_created_again


@pytest.mark.parametrize(("last", "is_reported"), [("PEXPIRE {} 90000", 1), ("PEXPIRE {} 900", 0), ("LPOP {}", 0)])
def test_lost_renewals_are_reported_although_the_record_cannot_list_their_keys(monkeypatch, last, is_reported):
    monkeypatch.setattr(local_copy, "DIRTY_KEYS_STORED", 2)
    world = started()
    machines = leader_first(world)
    world.run(0.5)
    older = {machine: machine.store.snapshot() for machine in machines}
    for key in ("k1", "k2", "k3"):
        for text in ("RPUSH {} job", "PEXPIRE {} 500", "PERSIST {}", last, "INCR n"):
            ask(machines[0], *text.format(key).split(), **QUORUM)
    for machine in machines:
        machine.kill()
        machine.store.keys = older[machine]
    world.run(1)
    for machine in machines:  # each replays its log alone, and then knows only that many keys are dirty
        machine.start()
        world.run(1, lambda machine=machine: replica_of(machine).status().is_open)
        machine.kill()
    world.start()
    settle(world)
    assert any(replica_of(one).copy.ballot.has_lost_writes for one in machines) == is_reported


@pytest.mark.parametrize("is_ahead_at_start", [False, True])
def test_a_clock_that_was_ahead_while_the_disk_was_full_costs_no_key(is_ahead_at_start):
    world = started()
    leader, victim, _ = leader_first(world)
    ask(leader, "SET", "session", "v", "PX", "100000", **QUORUM)
    world.run(0.5)
    (disk,) = victim.disks.values()
    disk.fill(0)
    world.run(1.5)
    if is_ahead_at_start:
        victim.kill()
    victim.clock_offset_us = 3_600_000_000
    if is_ahead_at_start:
        victim.start()
    world.run(1)
    victim.store.execute([b"SCAN", b"0"], victim.wall_us() // 1000)
    victim.clock_offset_us *= is_ahead_at_start
    world.run(1)
    victim.kill()
    victim.clock_offset_us = 0
    disk.fill(None)
    victim.start()
    settle(world)
    assert stored(victim, "session") == b"v"
    victim.kill()
    victim.start()
    world.run(0.5, lambda: replica_of(victim).status().is_open)
    assert not replica_of(victim).copy.expiry_doubts


@pytest.mark.parametrize("is_corrected_first", [False, True])
def test_a_datastore_that_keeps_its_early_expiries_and_loses_all_later_writes_reloads_the_keys(is_corrected_first):
    world = started()
    leader, victim, _ = leader_first(world)
    ask(leader, "SET", "session", "v", "PX", "100000", **QUORUM)
    for ahead_s in (3600, 120):  # the second jump stays below the first one's reading
        world.run(0.5)
        victim.clock_offset_us = ahead_s * 1_000_000
        victim.store.execute([b"SCAN", b"0"], victim.wall_us() // 1000)
        on_disk = victim.store.snapshot()
        assert b"session" not in on_disk.values
        world.run(1.5)
        victim.clock_offset_us *= not is_corrected_first
        world.run(1.5)
        victim.kill()
        victim.store.keys, victim.has_crashed, victim.clock_offset_us = on_disk, True, 0
        victim.start()
        settle(world)
        assert stored(victim, "session") == b"v"
    victim.kill()
    victim.start()
    world.run(0.5, lambda: replica_of(victim).status().is_open)
    assert not replica_of(victim).copy.expiry_doubts


def test_a_replica_that_stops_evicting_reloads_what_it_has_evicted():
    world = started()
    leader, victim, _ = leader_first(world)
    victim.store.evicts = True
    write(leader, 30)
    world.run(2)
    victim.store.evict(b"k7")
    victim.kill()
    victim.store.evicts = False
    victim.start()
    settle(world)
    assert stored(victim, "k7") == b"7" and not world.counts["log_full_syncs"]


def test_a_snapshot_from_before_the_end_of_the_merge_of_prior_keys_gets_a_full_sync():
    world = World(0, 3)
    for number, machine in enumerate(world.machines.values()):
        machine.store.keys.values |= {b"k%d" % key: b"from%d" % number for key in range(60)}
    world.start()
    assert world.run(5, lambda: world.leader_of(world.shards[0]))
    victim = leader_first(world)[1]
    assert world.run(5, lambda: replica_of(victim).copy.has_position, every_us=0)
    older = victim.store.snapshot()
    settle(world)
    victim.kill()
    victim.store.keys = older
    victim.start()
    settle(world)
    assert differences(world) == []


def test_the_only_whole_replica_leads_although_its_clock_is_outvoted():
    world = started()
    survivor, *others = leader_first(world)
    write(survivor, 5)
    for machine in others:
        replace_disk(machine)
        machine.clock_offset_us = -5_000_000
        machine.start()
    assert world.run(20, lambda: all(stored(one, "k4") == b"4" for one in others))
    world.run(2)
    assert ask(others[0], "INCR", "n", **QUORUM) == 1


def test_the_best_replica_only_passes_its_log_on_while_its_clock_is_wrong():
    world = started()
    best, dead, behind = leader_first(world)
    ask(best, "SET", "n", 100, "PX", 100_000, **QUORUM)
    behind.kill()
    ask(best, "INCR", "other", **QUORUM)
    dead.kill()
    best.clock_offset_us = 200_000_000
    behind.start()
    replies = []
    for _ in range(200):
        send(behind, (b"INCR", b"n"), "DC_QUORUM", lambda _, reply: replies.append(reply))
        world.run(0.03)
    assert min(one for one in replies if isinstance(one, int)) == 101


@pytest.mark.parametrize("is_leader", [False, True])
def test_keys_that_one_replica_has_evicted_stay_at_the_others(is_leader):
    world = started(limits=SHORT_LOG)
    first, evicting, other = leader_first(world)
    evicting.store.evicts = True
    write(first, 30)
    world.run(2)
    evicting.store.evict(b"k7")
    other.kill()
    if is_leader:
        ask(first, "INCR", "n", **QUORUM)
        first.kill()
        evicting.store.evicts = False
        other.start()
        world.run(3)
        first.start()
    else:
        other.store.keys = Keys()
        other.start()
        settle(world)
        evicting.store.evicts = False
    world.run(3)
    settle(world)
    assert [stored(one, "k7") for one in world.machines.values()] == [b"7"] * 3


def test_a_replica_that_evicts_leads_only_while_no_other_one_can():
    world = started()
    *evicting, whole = leader_first(world)
    for machine in evicting:
        machine.store.evicts = True
    world.run(4)
    assert leader_first(world)[0] is whole
    whole.kill()
    world.run(3)
    assert ask(evicting[0], "INCR", "n", **QUORUM) == 1
    assert not any(replica_of(one).has_no_whole_copy for one in evicting)
    whole.store.evicts = True
    whole.start()
    settle(world)
    assert world.run(3, lambda: all(replica_of(one).has_no_whole_copy for one in evicting))
    whole.kill()
    world.run(2)
    assert all(replica_of(one).has_no_whole_copy for one in evicting)


@pytest.mark.parametrize("case", ["reload", "full sync", "all have evicted"])
def test_a_copy_from_a_replica_that_has_evicted_keys_is_not_whole(case):
    world = started(limits=SHORT_LOG)
    absent, *others = leader_first(world)
    write(absent, 30)
    evicting = {"reload": others, "full sync": others[:1], "all have evicted": [absent, *others]}[case]
    for machine in evicting:
        machine.store.evicts = True
    world.run(3)
    absent.kill()
    for machine in evicting:
        machine.store.evict(b"k7")
        machine.store.evicts = False
    if case == "full sync":
        others[1].kill()
        others[1].store.keys = Keys()
        others[1].start()
    world.run(6)
    assert ask(others[0], "INCR", "n", **QUORUM) == 1 and ask(others[1], "GET", "k8") == b"8"
    absent.start()
    assert world.run(20, lambda: not any(replica_of(one).copy.ballot.may_have_evicted for one in [absent, *others]))
    settle(world)
    assert {stored(one, "k7") for one in world.machines.values()} == {None if absent in evicting else b"7"}


@pytest.mark.parametrize("read_s", [4, 14])
def test_a_reload_ends_although_reading_the_value_takes_longer_than_a_leader_may_be_busy(read_s):
    world, reads = started(), []
    leader, _, victim = leader_first(world)
    assert (ask(leader, "RPUSH", "huge", "a"), ask(leader, "PEXPIRE", "huge", 2000)) == (1, 1)
    end = FAULTS["kill"](world, victim)
    assert ask(leader, "PERSIST", "huge") == 1
    world.run(3)

    def read_slowly(machine, serve):
        def served(shard, connection, exchange):
            if b"DUMP\r\n$4\r\nhuge" not in exchange.payload:
                return serve(shard, connection, exchange)
            reads.append(machine)
            return world.at(read_s * 1_000_000, serve, shard, connection, exchange)

        machine._serve = served

    for machine in world.machines.values():
        read_slowly(machine, machine._serve)
    end()
    assert world.run(5 * read_s, lambda: stored(victim, "huge"))
    settle(world)
    assert 0 < len(reads) <= 3 and differences(world) == []


def test_a_source_that_another_client_flushes_does_not_empty_the_receiver():
    world, scans = started(), []
    leader, source, victim = leader_first(world)
    for number in range(40):
        ask(leader, "SET", f"k{number}", "v", **QUORUM)
    serve = source.store.serve

    def flush_before_a_page(connection, payload, now_ms):
        if b"SCAN" in payload and not scans:
            for key in list(source.store.keys.values):
                source.store.evict(key)
            scans.append(payload)
        return serve(connection, payload, now_ms)

    source.store.serve = flush_before_a_page
    lose_position(victim)
    victim.start()
    world.run(8)
    settle(world)
    assert scans and differences(world) == []


@pytest.mark.parametrize("third", ["behind", "ahead of its log", "refuses too", "misses the key"])
def test_a_follower_with_a_partial_transaction_passes_its_log_on(third):
    def refuse_pushes(store):
        execute = store.execute
        store.execute = lambda words, now_ms: b"-ERR no\r\n" if words[0] == b"RPUSH" else execute(words, now_ms)

    world = started()
    leader, torn, behind = leader_first(world)
    ask(leader, "INCR", "n", **QUORUM)
    ask(leader, "RPUSH", "jobs", "first", **QUORUM)
    ask(leader, "PEXPIRE", "jobs", 1000 if third == "misses the key" else 100_000, **QUORUM)
    if third == "ahead of its log":
        send(leader, (b"INCR", b"other"), "DC_QUORUM", lambda *_: None)
        assert world.run(1, lambda: stored(behind, "other"), every_us=0)
    behind.kill()
    ask(leader, "PERSIST", "jobs", **QUORUM)
    ask(leader, "INCR", "n", **QUORUM)
    for machine in (torn, behind)[: 1 + (third == "refuses too")]:
        refuse_pushes(machine.store)
    send(leader, Transaction(((b"INCR", b"n"), (b"RPUSH", b"jobs", b"x"))), "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: replica_of(torn).copy.dirty, every_us=0)
    leader.kill()
    world.run(1.5)
    behind.start()
    world.run(5)
    if third in ("refuses too", "misses the key"):
        assert replica_of(torn).diagnosis().waits_for == [leader.member]
    else:
        assert (ask(torn, "INCR", "n", **QUORUM), ask(torn, "LLEN", "jobs", **QUORUM)) == (4, 2)
