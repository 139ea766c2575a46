"""A replica's connection to a real datastore: flushes by other clients, distant deadlines, and replies of Kvrocks."""

import time

import pytest

from dynomite_mp.datastore.interface import DatastoreTrouble, Exchange, StoreOptions
from dynomite_mp.datastore.redis import store
from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.entries import MODIFY, RESERVED, Entry, unpack
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.redis.framer import replies_from
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.stored_state import record_in
from dynomite_mp.workers.io.log.files import ShardFiles
from tests.kit.load.bare_store import BareStore
from tests.unit.datastore.redis_link import Link

POSITION = RESERVED + b"shard"
LATEST_MS = 2**63 - 1
END = b"$3\r\nend\r\n"


class Replica:
    def __init__(self, bare):
        self.own, self.other = Link(bare), Link(bare)
        self.store = RedisStore("shard", lambda _: True, StoreOptions(is_only_shard=True))
        self.flushes_before = None  # the first exchange with these bytes
        self.delays = None  # the same; that exchange is not sent
        self.edit = lambda reply: reply

    def run(self, job):
        replies = None
        while True:
            try:
                payload = job.send(replies).payload
            except StopIteration as end:
                return end.value
            if self.delays and self.delays in payload:
                self.delays = None
                return payload
            if self.flushes_before and self.flushes_before in payload:
                self.flushes_before = None
                self.other.call("FLUSHALL")
            received = self.own.raw(payload + request("ECHO", "end"))
            while not received.endswith(END):
                received += self.own.sock.recv(65536)
            replies = list(map(self.edit, replies_from(received, 0)[:-1]))

    def lead(self, *words, now_ms=0):
        executor = self.store.executor()
        return self.run(executor.run([executor.prepare(request(*words), 2, now_ms)], b"next", lambda: now_ms))

    def follow(self, keys, command, **fields):
        entry = Entry(1, 1, 0, [(0, 0, 0, None, [(MODIFY, 0, keys, command, b"", 0)], 0)], **fields)
        return self.run(self.store.apply([entry], (), b"next", False))


@pytest.fixture
def replica():
    with BareStore(options=("--rename-command", "LPUSHX", "")) as bare:
        made = Replica(bare)
        with made.own.sock, made.other.sock:
            made.run(made.store.open())
            made.run(made.store.save(b"first"))
            yield made


@pytest.mark.parametrize("is_leader", [True, False])
@pytest.mark.parametrize(
    ("name", "limit", "before"), [("LPUSHX", 0, b"MULTI"), ("LPUSH", 1, b"MULTI"), ("LPUSH", 1, b"EVAL")]
)
def test_a_refused_transaction_hides_no_flush(replica, is_leader, name, limit, before):
    replica.other.call("CONFIG", "SET", "maxmemory", limit)
    replica.flushes_before = before
    with pytest.raises(DatastoreTrouble, match="another client"):
        replica.lead(name, "k", "v") if is_leader else replica.follow((b"k",), request(name, "k", "v"))
    assert replica.other.call("GET", POSITION) is None


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_full_datastore_keeps_its_position_through_its_own_flush(replica, is_leader):
    replica.other.call("CONFIG", "SET", "maxmemory", 1)
    replica.lead("EVAL", "redis.call('FLUSHALL')", 0) if is_leader else replica.follow((), FLUSH)
    assert b"cmdstat_flush" in replica.other.call("INFO", "commandstats")
    assert replica.other.call("GET", POSITION) == b"next"


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_delayed_write_at_a_full_datastore_changes_no_key_behind_a_later_position(replica, is_leader):
    replica.other.call("RPUSH", "k", "a", "b")
    replica.other.call("CONFIG", "SET", "maxmemory", 1)

    def delay_the_repeated_write(reply):
        replica.delays = b"LPOP" if reply.startswith(b"-OOM") else replica.delays
        return reply

    replica.edit = delay_the_repeated_write
    delayed = replica.lead("LPOP", "k") if is_leader else replica.follow((b"k",), request("LPOP", "k"))
    replica.run(replica.store.open())
    replica.run(replica.store.save(b"later"))
    replica.delays = None
    replica.run(Exchange(payload, 0) for payload in [delayed])
    found = replica.other.call("GET", POSITION), replica.other.call("LLEN", "k")
    assert found == ((None, 1) if is_leader else (b"later", 2))


def test_an_entry_gets_no_values_from_a_flushed_datastore(replica):
    replica.other.call("RPUSH", "k", "v")
    replica.flushes_before = b"\r\nDUMP\r\n"
    with pytest.raises(DatastoreTrouble, match="another client"):
        replica.lead("EVAL", "redis.call('SORT', 'k', 'BY', 'w*', 'STORE', 'sorted')", 0)


def test_the_latest_deadline_stops_no_follower(replica):
    replica.other.call("SET", "k", 0, "PXAT", LATEST_MS)
    assert replica.lead("INCR", "k", now_ms=2**50).present.items() == [(b"k", LATEST_MS)]
    assert not replica.follow((b"k",), request("INCR", "k"), present={b"k": LATEST_MS + 500}).dirty
    assert replica.other.call("GET", "k") == b"2"


def test_a_cursor_of_kvrocks_fits_into_a_message(replica):
    inner = 2**61 + 5
    replica.edit = lambda reply: reply.replace(b"*2\r\n$1\r\n0\r\n", b"*2\r\n$19\r\n%d\r\n" % inner)
    cursor, _ = replica.run(replica.store.scan(0, 100))
    assert next(replica.store.scan(unpack(pack(cursor)), 9)).payload.startswith(request("SCAN", inner, "COUNT", 9))


def test_a_page_has_deadlines_that_kvrocks_has_not_counted(replica):
    replica.other.call("SET", "k", "v", "PXAT", 2**50)
    replica.edit = lambda reply: reply.replace(b"expires=1", b"expires=0").replace(b"\nredis_v", b"\nkvrocks_v")
    replica.run(replica.store.open())
    assert [write[5] for write in replica.run(replica.store.page_values([b"k"], False, 0))] == [2**50]


@pytest.fixture
def pieces(replica, monkeypatch):
    """A list in the form in which a large one is copied."""
    monkeypatch.setattr(store, "WHOLE_BYTES_MOST", 0)
    replica.other.call("RPUSH", "list", "a", "b")
    return replica.run(replica.store.page_values([b"list"], False, 0))


@pytest.fixture
def copy(replica, tmp_path):
    made = LocalCopy("shard", replica.store, ShardFiles(tmp_path), 10, False)
    made.contents = Contents.EXACT
    return made


@pytest.mark.parametrize("forbidden", ["mset", "append", "strlen"])
def test_a_page_has_no_optional_command_that_the_user_is_missing(replica, copy, forbidden):
    replica.other.call("SET", "small", "v")
    replica.other.call("SETRANGE", "large", store.PIECE_BYTES, "v")
    replica.other.call("ACL", "SETUSER", "default", f"-{forbidden}")
    replica.run(replica.store.open())
    for key in b"small", b"large":
        assert not replica.run(copy.put(replica.run(replica.store.page_values([key], False, 0)), {}, [key]))


def test_a_full_datastore_restores_a_value_that_arrives_in_pieces(replica, copy, pieces):
    replica.other.call("CONFIG", "SET", "maxmemory", 1)
    assert not replica.run(copy.put(pieces, {}, [b"list"]))
    assert replica.other.call("LRANGE", "list", 0, -1) == [b"a", b"b"]


def test_a_crash_right_after_a_partly_stored_value_leaves_a_position_that_says_so(replica, copy, pieces, monkeypatch):
    replica.other.call("ACL", "SETUSER", "default", "-restore")
    monkeypatch.setattr(replica.store, "save", lambda _record: iter(()))
    replica.run(copy.put(pieces, {}, [b"list"]))
    assert record_in(replica.other.call("GET", POSITION)).contents == Contents.MIXED


def test_a_replica_with_a_partly_stored_value_cannot_win_a_clean_election_until_its_next_reload(replica, copy, pieces):
    replica.other.call("ACL", "SETUSER", "default", "-restore")
    assert list(replica.run(copy.put(pieces, {}, [b"list"]))) == [b"list"]
    assert copy.contents is Contents.MIXED
    assert copy.dirty.keys() - {b"list"}, "a reload follows even if a client overwrites the key"
    replica.other.call("ACL", "SETUSER", "default", "+restore")
    replica.run(copy.put(pieces, {}, list(copy.dirty)))
    assert copy.contents is Contents.EXACT and not copy.dirty


def test_a_script_at_a_full_datastore_hides_no_flush(replica):
    replica.other.call("CONFIG", "SET", "maxmemory", 1)

    def flush_before_the_script(reply):
        if replica.other.call("GET", POSITION) not in (None, b"first", b"next"):  # it is marked as unfinished
            replica.other.call("FLUSHALL")
        return reply

    replica.edit = flush_before_the_script
    with pytest.raises(DatastoreTrouble, match="another client"):
        replica.lead("EVAL", "return redis.call('DEL', KEYS[1])", 1, "k")


@pytest.mark.parametrize(
    ("words", "effect", "deadline_ms"),
    [
        (("SET", "k", "v", "PXAT", "x", "PXAT", 2**50), None, 2**50),
        (("GETEX", "k", "PXAT", 1, "PXAT", 2**50), ("PEXPIREAT", "k", 2**50), 2**50),
        (("XADD", "s", " 1", "f", "v"), ("XADD", "s", "1-0", "f", "v"), 0),
        (("XADD", "s", "+1", "2", "v"), ("XADD", "s", "1-0", "2", "v"), 0),
    ],
)
def test_an_effect_reads_unusual_arguments_as_the_datastore_does(replica, words, effect, deadline_ms):
    replica.other.call("SET", "k", "v")
    executor = replica.store.executor()
    work = executor.prepare(request(*words), 2, 0)
    replica.run(executor.run([work], b"next", lambda: 0))
    assert [(write[3], write[5]) for write in work.writes] == [(request(*effect or words), deadline_ms)]


def test_an_invalid_expiry_hides_no_relative_one_from_the_log(replica):
    replica.other.call("SET", "k", "v")
    replica.lead("GETEX", "k", "EX", "x", "EX", 1000)
    assert replica.other.call("TTL", "k") == -1


def transaction(seq, text):
    writes = [(MODIFY, 0, (one.split()[1],), request(*one.split()), b"", 0) for one in text.encode().split(b";")]
    return Entry(1, seq, 0, [(7, seq, 0, None, writes, 0)], [write[2][0] for write in writes])


@pytest.mark.parametrize(
    ("text", "is_torn"),
    [("LPUSHX a 1", False), ("LPUSHX a 1; INCR b", True), ("LPUSH a 1", False), ("LPUSH a 1; INCR b", True)],
)
def test_a_refused_write_skips_no_earlier_entry_and_marks_a_partial_transaction(replica, text, is_torn):
    applied = replica.run(replica.store.apply([transaction(1, "INCR a"), transaction(2, text)], (), b"next", False))
    assert (replica.other.call("GET", "a"), applied.dirty, applied.is_torn) == (b"1", {b"a": 2}, is_torn)
    assert replica.run(replica.store.apply([transaction(3, "INCR a; INCR c")], {b"a"}, b"last", False)).is_torn


def test_a_skipped_transaction_of_several_keys_counts_as_partial_until_all_are_reloaded(replica):
    assert replica.run(replica.store.apply([transaction(1, "LPUSHX a 1; LPUSHX b 1")], (), b"next", False)).is_torn


@pytest.mark.parametrize("was_noticed", [False, True])
@pytest.mark.parametrize(
    ("text", "removed"),
    [("RENAME a b", []), ("COPY a b", []), ("SUNIONSTORE b b a", []), ("SADD b x", [b"b"])],
)
def test_an_expired_key_takes_no_other_value_with_it(replica, text, removed, was_noticed):
    replica.other.call("SADD", "a", "kept")
    dirty = replica.follow((b"b",), request("SREM", "b", "y"), present={b"b": 1}).dirty if was_noticed else {}
    words = text.encode().split()
    write = MODIFY, 0, tuple(word for word in words if word in (b"a", b"b")), request(*words), b"", 0
    entry = Entry(1, 2, 0, [(7, 2, 0, None, [write], 0)], present={b"b": 1})
    applied = replica.run(replica.store.apply([entry], dirty, b"last", False))
    assert (list(set(applied.partial)), bool(applied.replaced), applied.is_torn) == (removed, False, False)
    assert replica.other.call("SMEMBERS", "a" if removed else "b") == [b"kept"]


@pytest.mark.parametrize("text", ["SADD day c; RENAME day keep", "RENAME day keep", "COPY day keep REPLACE"])
def test_the_target_of_a_rename_or_copy_expires_with_its_source(replica, text):
    for words in ("SADD keep a b", "SADD day a", "EXPIRE day 100"):
        replica.other.call(*words.split())
    executor = replica.store.executor()
    works = [executor.prepare(request(*one.split()), 2, 0) for one in text.split(";")]
    executed = replica.run(executor.run(works, b"next", lambda: 0))
    for words in ("DEL keep day", "SADD keep a b"):
        replica.other.call(*words.split())
    operations = [(7, 1, 0, None, work.writes, 0) for work in works]
    entry = Entry(1, 1, 0, operations, executed.keys, executed.present, executed.absent)
    applied = replica.run(replica.store.apply([entry], (), b"last", False))
    replica.run(replica.store.save(b"last", applied.partial))
    assert replica.other.call("EXISTS", "keep") == 0


def scripted(replica, script, late_ms=0):
    """Return the writes of a script that the datastore executes so long after it was sent."""
    executor, readings = replica.store.executor(), [time.time_ns() // 10**6 - late_ms]
    work = executor.prepare(request("EVAL", script, 2, "k", "other"), 2, readings[0])
    replica.run(executor.run([work], b"next", lambda: readings.pop() if readings else time.time_ns() // 10**6))
    return list(work.writes)


@pytest.mark.parametrize(("then", "key"), [("", "k"), ("redis.call('RENAME', 'k', 'other')", "other")])
def test_followers_get_the_deadline_that_a_late_script_has_set(replica, then, key):
    writes = scripted(replica, "redis.call('SET', 'k', 1, 'PX', 90000) " + then, late_ms=2000)
    deadline = replica.other.call("PEXPIRETIME", key)
    assert not replica.run(replica.store.apply([Entry(1, 1, 0, [(0, 0, 0, None, writes, 0)])], (), b"end", False)).dirty
    assert replica.other.call("PEXPIRETIME", key) == deadline


@pytest.mark.parametrize("body", ["error('no text')", "return {}"])
def test_an_error_object_without_a_text_hides_no_write(replica, body):
    raising = f"error({{err = setmetatable({{}}, {{__tostring = function() {body} end}})}})"
    assert [keys for _, _, keys, *_ in scripted(replica, "redis.call('RPUSH', 'k', 1) " + raising)] == [(b"k",)]


@pytest.mark.parametrize(("text", "moves"), [("flushdb", False), ("FLUSHALL SYNC", False), ("SWAPDB 1 2", True)])
def test_only_a_swap_restarts_the_scan_of_a_sync(replica, text, moves):
    entry = Entry(1, 1, 0, [(0, 0, 0, None, [(MODIFY, 1, (), request(*text.split()), b"", 0)], 0)])
    assert replica.run(replica.store.apply([entry], (), b"next", True)).has_moved_keys == moves
