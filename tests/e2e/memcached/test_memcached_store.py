"""The log's jobs on real memcached servers, without nodes: positions, writes, eviction and merges."""

import contextlib
import shutil
import time
from itertools import islice, zip_longest

import pytest

from dynomite_mp.datastore.interface import DatastoreTrouble, InterruptedRecord, StoreOptions
from dynomite_mp.datastore.memcached.delayed_flush import KEY, DelayedFlush
from dynomite_mp.datastore.memcached.store import MemcacheStore
from dynomite_mp.datastore.memcached.transactions import position_keys
from dynomite_mp.datastore.memcached.writes import FLUSH, MemcacheCommands
from dynomite_mp.protocol.log.entries import MODIFY, OVERWRITE, WRITES, Entry
from dynomite_mp.protocol.log.slices import Writes, as_strings
from dynomite_mp.protocol.memcache.client_text import requests_in
from dynomite_mp.protocol.memcache.conditional_stores import MARK
from dynomite_mp.protocol.memcache.items import line_of
from dynomite_mp.replication.log.batches import Batch
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.memcached_replica import Replica, as_request, now_ms

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
FLUSH_WRITE = (OVERWRITE, 0, (), FLUSH, b"", 0)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as made:
        yield made


@pytest.fixture
def connect(stack):
    """Connect to that server, or to a new one with these options."""

    def connect(*options, server=None):
        server = server or stack.enter_context(BareMemcached("", *options))
        replica = Replica(stack.enter_context(server.connect()), b"%d" % time.monotonic_ns())
        replica.server = server
        return replica

    return connect


def test_an_evicted_position_is_stored_again_and_a_restart_loses_it(connect):
    replica = connect()
    assert replica.record is None
    replica.run(replica.store.save(b"first"))
    for key in position_keys("shard"):
        assert replica.client.call(line_of(b"md", key).rstrip()) == b"HD\r\n"
    replica.run(replica.store.check())
    assert connect(server=replica.server).record == b"first"
    replica.server.kill()
    assert connect(server=replica.server.start()).record is None


@pytest.mark.parametrize("is_writing", [False, True])
def test_only_the_flush_of_another_client_voids_the_position(connect, is_writing):
    replica = connect()
    replica.run(replica.store.save(b"first"))
    replica.run(replica.store.apply([Entry(1, 1, 0, [(0, 0, 0, None, [FLUSH_WRITE], 0)])], (), b"second", False))
    replica.own_flushes += 1
    replica.client.call(b"flush_all")
    replica.run(replica.store.check())
    assert connect(server=replica.server).record == b"second"
    for command in (b"stats reset", b"flush_all"):
        replica.client.call(command)
    with pytest.raises(DatastoreTrouble, match="another client has flushed"):
        replica.run(replica.store.save(b"third") if is_writing else replica.store.check())
    assert connect(server=replica.server).record is None


@pytest.mark.parametrize("is_writing", [False, True])
def test_a_reset_of_the_statistics_hides_no_flush(connect, is_writing):
    replica = connect()
    replica.run(replica.store.save(b"first"))
    replica.run(replica.store.check())
    replica.client.call(b"stats reset")
    replica.run(replica.store.check())
    replica.client.call(line_of(b"md", position_keys("shard")[0]).rstrip())
    replica.run(replica.store.check())  # an eviction after a reset costs no sync
    for command in (b"flush_all", b"stats reset"):
        replica.client.call(command)
    with pytest.raises(DatastoreTrouble, match="another client has flushed"):
        replica.run(replica.store.save(b"second") if is_writing else replica.store.check())


def test_an_item_with_the_latest_deadline_is_copied(connect):
    source, receiver = connect(), connect()
    source.client.call(b"set k 0 2147483647 1\r\nv")
    writes = source.run(source.store.values([b"k"], False, now_ms() + 2000))  # memcached's clock lags
    receiver.apply(Entry(1, 1, 0, [(0, 0, 0, None, writes, 0)]))
    assert receiver.client.call(b"mg k v") == b"VA 1\r\nv\r\n"


def test_a_pipeline_that_was_cut_short_marks_its_record_until_the_next_one(connect):
    old = connect()
    old.run(old.store.save(b"first"))
    exchange = next(old.store.save(b"second", [b"a", b"b"]))
    old.client.sock.sendall(exchange.payload.partition(b"delete b")[0])
    assert [old.client.reply() for _ in range(3)][-1] == b"NOT_FOUND\r\n"
    new = connect(server=old.server)
    assert new.record == b"second" and isinstance(new.record, InterruptedRecord)
    new.run(new.store.save(b"third"))
    assert type(connect(server=old.server).record) is bytes


def test_a_late_pipeline_of_an_earlier_connection_costs_the_position(connect):
    old = connect()
    old.run(old.store.save(b"first"))
    new = connect(server=old.server)
    old.run(old.store.save(b"late"))
    with pytest.raises(DatastoreTrouble, match="another connection"):
        new.run(new.store.save(b"second"))
    assert connect(server=old.server).record is None


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (b"add k 0 0 1\r\n7", {b"k": b"7"}),
        (b"ma k N0 J7", {b"k": b"7"}),
        (b"mg k N30 v", {b"k": b""}),
        (b"replace k 0 0 1\r\n7", {}),
        (b"append k 0 0 1\r\n7", {}),
        (b"incr k 1", {}),
        (b"gat -1 k", {}),
        (b"md k I", {}),
        (b"gets k", {b"k": b"5"}),
    ],
)
def test_a_follower_keeps_no_value_that_a_write_missed_at_the_leader(connect, text, left):
    leader, follower = connect(), connect()
    follower.client.set(b"k", b"5")
    assert not follower.apply(leader.execute(text)[1]).dirty
    assert follower.client.get([b"k"]) == left


@pytest.mark.parametrize("text", [b"add k 0 0 1\r\n7", b"ms k 1 ME\r\n7"])
def test_a_follower_gets_the_item_that_an_add_has_found(connect, text):
    leader, follower = connect(), connect()
    leader.client.set(b"k", b"5", flags=3, seconds=900)
    assert not follower.apply(leader.execute(text)[1]).dirty
    assert follower.client.call(b"get k") == b"VALUE k 3 1\r\n5\r\nEND\r\n"
    assert 890 < int(follower.client.call(b"mg k t")[4:]) < 910
    leader.execute(b"md k I")
    assert leader.execute(text)[1].keys and b" W" in leader.client.call(b"mg k")


def test_a_follower_gets_whole_items_and_may_apply_them_twice(connect):
    leader, follower = connect(), connect()
    leader.client.set(b"n", b"5", flags=3, seconds=900)
    _, entry = leader.execute(b"set gone 0 0 1\r\nx", b"incr n 1", b"append n 0 0 1\r\n0", b"delete gone")
    for _ in range(2):
        follower.apply(entry)
        assert follower.client.call(b"get n gone") == b"VALUE n 3 2\r\n60\r\nEND\r\n"
    assert 890 < int(follower.client.call(b"mg n t")[4:]) < 910


def test_a_follower_reloads_an_item_that_expired_before_its_renewal(connect):
    leader, follower = connect(), connect()
    leader.client.set(b"k", b"5")
    assert follower.apply(leader.execute(b"gat 900 k other")[1]).dirty == {b"k": 1}


def test_an_item_that_one_memcached_refuses_leaves_no_old_value(connect):
    large, small = connect(), connect("-I", "2k", "-o", "slab_chunk_max=1024")
    assert (large.store.is_full, small.store.is_full, connect("-M").store.is_full) == (False, True, True)
    for leader, follower in ((large, small), (small, large)):
        follower.apply(leader.execute(b"set k 0 0 1\r\n5")[1])
        follower.apply(leader.execute(b"set k 0 0 5000\r\n" + b"v" * 5000)[1])
        assert follower.client.get([b"k"]) == {}


def test_an_id_of_another_replica_matches_nothing(connect):
    first, second = connect(), connect()
    ids = [one.execute(b"set k 0 0 1\r\n5", b"gets k")[0][1].split()[4] for one in (first, second)]
    assert second.execute(*(b"cas k 0 0 1 %b\r\n6" % one for one in ids))[0] == [b"EXISTS\r\n", b"STORED\r\n"]


@pytest.mark.parametrize(
    ("text", "is_blind"),
    [
        (b"set k 7 60 1\r\nv", True),
        (b"ms k 1 T60 F7\r\nv", True),
        (b"ms k 1 T60 k\r\nv", False),
        (b"ms k 1 F1 F2\r\nv", False),
        (b"set k 0 0 1\r\nvxx", False),
        (b"set k 0 0 600000\r\n" + b"v" * 600_000, False),
    ],
    ids=["set", "ms", "echo", "duplicate flag", "bad data", "large"],
)
def test_a_set_is_blind_only_if_its_reply_is_certain(text, is_blind):
    commands, get = MemcacheCommands(), as_request(b"get k")
    writes = Writes()
    assert commands.blind(as_strings([requests_in(text + b"\r\n")[0][0][0]]), 10**12, writes) == len(writes) == is_blind
    for write in writes:
        assert commands.answer(get, write, 2, 10**12 + 59_999) == b"VALUE k 7 1\r\nv\r\nEND\r\n"
        assert commands.answer(get, write, 2, 10**12 + 60_000) == b"END\r\n"


SET_5, SET_9, ADD_0, INCR = b"set k 0 0 1\r\n5", b"set k 0 0 1\r\n9", b"add k 0 0 1\r\n0", b"incr k 1"


@pytest.mark.parametrize(
    ("before", "turns", "merged"),
    [
        (b"1", [(0, INCR), (1, INCR), (1, INCR)], b"4"),
        (None, [(1, ADD_0), (1, INCR), (0, ADD_0), (0, INCR)], b"2"),
        (b"0", [(0, b"ma k N0 J1"), (1, b"ma k N0 J1")], b"2"),
        (b"1", [(0, b"incr k 100"), (1, b"ma k N0 MD")], b"100"),
        (None, [(0, b"ma k N0 J7"), (1, b"ma k N0 J+7"), (1, b"ma k N0 J7")], b"9"),
        (None, [(1, b"ma k N0 J1"), (0, b"ma k N0 J1")], b"2"),
        (None, [(0, SET_5), (1, b"ma k N0 J1 D2")], b"7"),
        (None, [(1, SET_5), (0, b"ma k N0 J1 MD")], b"4"),
        (b"1", [(0, SET_5), (1, SET_9)], b"9"),
        (b"1", [(1, SET_9), (1, INCR), (0, SET_5)], b"5"),
        (b"1", [(0, INCR), (1, SET_5), (0, INCR), (1, INCR)], b"7"),
        (b"1", [(0, b"delete k"), (1, INCR), (1, b"touch k 900")], None),
        (b"1", [(1, b"touch k -1"), (0, b"touch k 900")], None),
        (None, [(0, SET_5), (1, b"touch k -1")], None),
        (None, [(1, b"touch k -1"), (0, SET_5)], b"5"),
        (None, [(1, INCR), (0, INCR), (0, ADD_0), (1, ADD_0), (1, INCR), (0, INCR)], b"2"),
        (b"1", [(1, ADD_0), (0, b"delete k")], None),
        (b"1", [(0, b"append k 0 0 1\r\na"), (1, b"append k 0 0 1\r\nb")], b"1ab"),
        (b"1", [(0, SET_5), (1, b"append k 0 0 1\r\nb"), (1, b"ms k 2 MP\r\npq")], b"pq5b"),
        (b"1", [(1, SET_5), (0, b"prepend k 0 0 1\r\np"), (0, b"ms k 0 MA\r\n")], b"p5"),
        (b"1", [(1, b"delete k"), (0, b"append k 0 0 1\r\nb")], None),
    ],
)
def test_the_writes_of_two_sides_are_merged(connect, before, turns, merged):
    sides = leader, _ = connect(), connect()
    for side in sides if before else ():
        side.client.set(b"k", before)
    writes = [(side, when, sides[side].execute(text)[1].operations[0][4]) for when, (side, text) in enumerate(turns)]
    conflicts, executor = leader.store.conflicts(), leader.store.executor()
    for side, when, [write] in sorted(writes, key=lambda one: one[0]):
        if side == 0:
            conflicts.note(when, write, False)
            continue
        work = executor.prepare_writes(conflicts.merge(when, write, 0, now_ms()))
        leader.run(executor.run([work], b"record", now_ms))
        assert not work.failed
        for made in work.writes:
            conflicts.note(when, made, True)
    assert leader.client.get([b"k"]).get(b"k") == merged


@pytest.mark.parametrize(("is_evicted", "text"), [(False, b"ma k T-1"), (True, b"ma k N-1")])
def test_an_increment_that_expires_its_item_deletes_it_on_the_other_side(connect, is_evicted, text):
    leader, other = connect("-o", "no_lru_maintainer"), connect()  # a T is ignored while that thread holds the item
    for side in (other,) if is_evicted else (leader, other):
        side.client.set(b"k", b"5")
    [write] = leader.execute(text)[1].operations[0][4]
    executor = other.store.executor()
    work = executor.prepare_writes(other.store.conflicts().merge(1, write, 0, now_ms()))
    other.run(executor.run([work], b"record", now_ms))
    assert leader.client.get([b"k"]) == other.client.get([b"k"]) == {}


@pytest.mark.parametrize("before", [(), (b"incr k 1",), (b"gets other k",), (b"ma k T900", b"append k 0 0 1\r\n0")])
def test_the_leaders_reads_do_not_make_an_increment_lose_its_expiry(connect, before):
    leader, follower = connect("-o", "no_lru_maintainer,no_lru_crawler"), connect()
    leader.client.set(b"k", b"10")
    follower.apply(leader.execute(*before, b"ma k N900 T500")[1])
    for replica in (leader, follower):
        assert 400 < int(replica.client.call(b"mg k t").removeprefix(b"HD t")) < 600


def test_the_placeholder_of_an_evicted_item_replaces_the_item_everywhere(connect):
    leader, follower, other = connect(), connect(), connect()
    for replica in (follower, other):
        replica.client.set(b"k", b"old")
    replies, entry = leader.execute(b"mg k N500 R30")
    assert replies == [b"HD W\r\n"]
    follower.apply(entry)
    executor = other.store.executor()
    merged = [one for write in entry.operations[0][4] for one in other.store.conflicts().merge(1, write, 0, now_ms())]
    other.run(executor.run([executor.prepare_writes(merged)], b"record", now_ms))
    assert [replica.client.call(b"mg k s") for replica in (leader, follower, other)] == [b"HD s0 Z\r\n"] * 3


def test_the_recache_of_an_empty_item_makes_no_placeholder(connect):
    leader, follower = connect(), connect()
    follower.apply(leader.execute(b"set k 9 500 0\r\n", b"mg k N50 R900 v")[1])
    assert follower.client.call(b"mg k f") == b"HD f9 Z\r\n"


def test_looking_for_a_stale_item_leaves_its_recache_flag_to_the_client(connect):
    assert connect().execute(SET_5, b"md k I", b"mg k N50 R30")[0][-1] == b"HD X W\r\n"


def test_records_of_any_length_take_few_pages_from_the_items(connect):
    replica = connect()
    for length in (int(1.2**power) for power in range(20, 68)):
        replica.run(replica.store.save(b"r " * (length // 2)))
    assert replica.client.call(b"stats slabs").count(b":total_pages") == 4
    assert connect(server=replica.server).record == b"r " * (length // 2)


def store_large_items(replica):
    keys = [b"k%d" % number for number in range(60)]
    assert {replica.client.set(key, bytes(900_000)) for key in keys} == {b"STORED\r\n"}
    return keys


@pytest.mark.parametrize(
    "text", [b"append %b 0 0 1\r\nx", b"ms %b 1 MP\r\nx", b"add %b 0 0 1\r\nx", b"gat 99 %b", b"mg %b T99 v"]
)
def test_small_requests_for_large_items_make_an_entry_of_bounded_size(connect, text):
    leader, batch = connect("-m", "256"), Batch(0)
    executor = leader.store.executor()
    for key in store_large_items(leader):
        if batch.has_room():
            batch.add(executor.prepare(as_request(text % key), 2, now_ms()), 0, 0, 0, None, 0)
    leader.run(executor.run(batch.works, b"record", now_ms))
    assert 0 < sum(len(write[3]) + len(work.reply) for work in batch.works for write in work.writes) < 32 << 20


def test_a_page_of_named_keys_is_bounded_by_the_size_of_their_items(connect):
    replica = connect("-m", "256")
    keys = [b"no such key", *store_large_items(replica)]
    assert replica.run(replica.store.fitting(keys, 8 << 20)) == 10


@pytest.mark.parametrize(("delay_ms", "dirty"), [(0, set()), (30_000, {b"set", b"touched"})])
def test_a_follower_reloads_the_items_whose_deadlines_memcached_has_set_late(connect, monkeypatch, delay_ms, dirty):
    leader, readings_ms = connect(), [now_ms()]
    _, entry = leader.execute(
        b"set set 0 60 1\r\n1", b"set lasting 0 0 1\r\n1", b"set touched 0 0 1\r\n1", b"touch touched 60"
    )
    monkeypatch.setattr("tests.kit.memcached_replica.now_ms", lambda: readings_ms[-1])
    follower = connect()
    reply = follower.client.reply

    def late_reply():
        readings_ms.append(readings_ms[0] + delay_ms)
        return reply()

    monkeypatch.setattr(follower.client, "reply", late_reply)
    assert set(follower.apply(entry).dirty) == dirty


def test_a_leader_corrects_the_deadlines_that_memcached_has_set_late(connect, monkeypatch):
    leader, readings_ms = connect(), [now_ms()]
    monkeypatch.setattr("tests.kit.memcached_replica.now_ms", lambda: readings_ms[-1])
    reply = leader.client.reply
    monkeypatch.setattr(leader.client, "reply", lambda: readings_ms.append(readings_ms[0] + 300_000) or reply())
    leader.execute(b"set a 0 600 1\r\n1", b"add b 0 200 1\r\n1", b"set c 0 200 1\r\n1", b"set c 0 0 1\r\n2")
    leader.client.sock.sendall(b"mg a t\r\nmg b t\r\nmg c t\r\n")
    assert 0 < int(reply().removeprefix(b"HD t")) <= 301
    assert [reply(), reply()] == [b"EN\r\n", b"HD t-1\r\n"]


def test_a_refused_write_does_not_log_the_item_that_it_has_left(connect):
    leader = connect()
    leader.execute(b"set n 0 0 1\r\n5")
    replies, entry = leader.execute(b"add n 0 0 1100000\r\n" + bytes(1_100_000), b"incr n 1")
    assert replies == [b"SERVER_ERROR object too large for cache\r\n", b"6\r\n"]
    assert [len(operation[WRITES]) for operation in entry.operations] == [0, 1]


def test_a_leader_deletes_an_item_whose_merged_increment_is_refused(connect):
    leader, follower = connect("-M", "-m", "2"), connect()
    follower.apply(leader.execute(b"set n 0 0 1\r\n9")[1])
    filling = (leader.client.set(b"%d" % number, b"x") for number in range(100_000))
    assert any(reply.startswith(b"SERVER_ERROR") for reply in filling)
    executor = leader.store.executor()
    works = [
        executor.prepare_writes([(MODIFY, 0, (b"n",), as_request(b"incr n 1"), b"", 0)]),  # needs a longer item
        executor.prepare(as_request(b"touch n 100"), 2, now_ms()),
    ]
    leader.run(executor.run(works, b"record", now_ms))
    applied = follower.apply(Entry(1, 2, 0, [(0, 0, 0, None, work.writes, 0) for work in works]))
    assert not applied.dirty
    assert leader.client.get([b"n"]) == follower.client.get([b"n"]) == {}


@pytest.mark.parametrize("step_ms", [120_000, -120_000])
def test_a_delayed_flush_counts_from_the_leaders_clock_and_keeps_its_time_through_a_step(step_ms):
    wall_ms = now_ms()  # the monotonic clock stays at 0
    options = StoreOptions(clock_ms=lambda: wall_ms, clock_offset_ms=lambda: wall_ms)
    with BareMemcached() as server, server.connect() as client:
        run, store = Replica(client, b"").run, MemcacheStore("shard", lambda _: True, options)
        run(store.open())
        work = store.executor().prepare(DelayedFlush(60_000, 1, b"dc1").request(), 2, wall_ms)
        run(store.executor().run([work], b"record", options.clock_ms))
        assert work.writes[0][3] == DelayedFlush(wall_ms + 60_000, 1, b"dc1").request()
        wall_ms += step_ms
        assert store.delayed.left_ms == 60_000
        assert run(store.values([KEY], False, wall_ms))[0][3] == DelayedFlush(wall_ms + 60_000, 1, b"dc1").request()


def test_a_replaced_flush_is_not_pending_and_does_not_remove_its_successor():
    with BareMemcached() as server, server.connect() as client:
        run, store = Replica(client, b"").run, MemcacheStore("shard", lambda _: True, StoreOptions(clock_ms=now_ms))
        run(store.open())

        def is_hit(command):
            work = store.executor().prepare(command, 2, now_ms())
            run(store.executor().run([work], b"record", now_ms))
            return work.reply.startswith(b"HD")

        first, second = (DelayedFlush(60_000, number, b"dc1") for number in (1, 2))
        assert is_hit(first.request()) and is_hit(first.check()) and is_hit(second.request())
        assert not is_hit(first.check()) and not is_hit(first.removal())
        assert is_hit(second.check()) and is_hit(second.removal()) and not is_hit(second.check())


@pytest.mark.parametrize("texts", [(b"set k 7 100 1\r\nv", b"md k I"), (b"mg k N100",), (b"mg k N0",)])
def test_an_add_restores_a_stale_item_or_a_placeholder(connect, texts):
    leader, follower = connect(), connect()
    leader.execute(*texts)
    replies, entry = leader.execute(b"add k 0 0 1\r\nw")
    follower.apply(entry)
    follower.apply(entry)
    assert replies == [b"NOT_STORED\r\n"]
    assert follower.client.call(b"mg k v f") == leader.client.call(b"mg k v f") != b"EN\r\n"
    assert (b"t-1" in follower.client.call(b"mg k t")) == (b"N0" in texts[0])


def test_a_copy_leaves_the_recache_flag_to_a_client(connect):
    replica = connect()
    replica.execute(b"set k 0 0 1\r\n1", b"md k I")
    store, keys = replica.store, [b"k"]
    for job in store.values(keys, False, 0), store.missing(keys), store.fitting(keys, 9), store.expiring(keys, 0):
        replica.run(job)
    assert b"W" in replica.client.call(b"mg k").split()


def test_an_invalidating_store_with_the_current_id_reaches_the_followers(connect):
    leader, follower = connect(), connect()
    (reply,), _ = leader.execute(b"ms k 1 c\r\na")
    follower.apply(leader.execute(b"ms k 1 F3 I C%b\r\nb" % reply.split()[1][1:])[1])
    assert follower.client.call(b"mg k v f") == b"VA 1 f3\r\nb\r\n"


@pytest.mark.parametrize("text", [b"touch k -1", b"gat -1 k", b"mg k T-1"])
def test_ending_a_missing_item_deletes_an_earlier_concurrent_one(connect, text):
    (stored,), (ended,) = (connect().execute(one)[1].operations[0][WRITES] for one in (b"set k 0 0 1\r\nv", text))
    conflicts = connect().store.conflicts()
    conflicts.note(1, stored, False)
    assert [conflicts.is_removal(one) for one in conflicts.merge(2, ended, 0, now_ms())] == [True]


@pytest.mark.parametrize("head_start", range(4))
def test_another_shard_cannot_take_the_room_that_a_trial_has_found(stack, head_start):
    server, value = stack.enter_context(BareMemcached("", "-M", "-m", "8")), b"x" * 50_000
    options = StoreOptions(clock_ms=now_ms, writers={})
    one, other = (Replica(stack.enter_context(server.connect()), b"") for _ in range(2))
    for name, replica in (("one", one), ("other", other)):
        replica.store = MemcacheStore(name, lambda _: True, options)
        replica.run(replica.store.open())
        replica.execute(b"ms YSBi 3 b\r\nold")
    while one.client.call(b"set k%d 0 0 50000\r\n%b" % (number := time.monotonic_ns(), value)) == b"STORED\r\n":
        last = number
    one.client.call(b"delete k%d" % last)

    def exchanges(replica, text):
        executor, replies = replica.store.executor(), None
        job = executor.run([executor.prepare(as_request(text + value), 2, now_ms())], b"record", now_ms)
        with contextlib.suppress(StopIteration):
            while exchange := job.send(replies):
                replica.client.sock.sendall(exchange.payload)
                yield (replies := [replica.client.reply() for _ in range(exchange.replies)])

    replacing = exchanges(one, b"ms YSBi 50000 F0 T0 c MR %b b\r\n" % MARK)
    list(islice(replacing, head_start))
    list(zip_longest(exchanges(other, b"set other 0 0 50000\r\n"), replacing))
    assert one.client.call(b"mg YSBi b") == b"HD\r\n" and options.writers == {}


@pytest.mark.parametrize("text", [b"touch k 50", b"gat 50 k", b"mg k T50"])
def test_a_late_set_gets_the_expiry_time_of_a_touch_that_has_missed_it(connect, text):
    replica = connect()
    (touched,), (stored,) = (replica.execute(one)[1].operations[0][WRITES] for one in (text, SET_5))
    executor, merged = replica.store.executor(), replica.store.merge_late([(1, stored), (2, touched)], now_ms())
    replica.run(executor.run([executor.prepare_writes(merged)], b"record", now_ms))
    assert 0 < int(replica.client.call(b"mg k t")[4:]) < 55


def test_a_late_set_gets_the_increment_of_an_ma_that_has_created_its_item(connect):
    replica = connect()
    store, executor = replica.store, replica.store.executor()
    created, stored = works = [executor.prepare(as_request(one), 2, now_ms()) for one in (b"ma k N0 J1 D3", SET_5)]
    replica.run(executor.run(works, b"record", now_ms))
    merged = store.merge_late([(1, *stored.writes), (2, *created.writes)], now_ms())
    replica.run(executor.run([executor.prepare_writes(merged)], b"record", now_ms))
    assert replica.client.get([b"k"]) == {b"k": b"8"}
