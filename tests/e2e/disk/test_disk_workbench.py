"""With each server that can be the workbench: scripts that use undeclared keys, and values of other servers."""

import os
import random
import time

import pytest

from dynomite_mp.datastore import managed
from dynomite_mp.protocol.redis.snapshot import crc64
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios.disk_commands import differing
from tests.kit.scenarios.field_expiries import EXPIRIES, REDIS_LONG, REDIS_SHORT, VALKEY_LONG

SERVERS = {
    binary.label: binary.path
    for binary in map(managed.identify, managed.candidates(os.environ))
    if binary.version >= managed.WORKBENCH_OLDEST
}
ODD = b"a *key\0[with]\\ \r\n"


@pytest.fixture(scope="module", params=SERVERS)
def running(request, tmp_path_factory):
    with DiskStore("lmdb", tmp_path_factory.mktemp("store")).using(workbench=SERVERS[request.param]) as store:
        yield store
        assert "Traceback" not in store.log()


@pytest.fixture
def store(running):
    running.call("FLUSHALL")
    return running


def unload(store):
    """Take every key out of the workbench. SWAPDB does that, here with two empty databases."""
    store.call("SWAPDB", 14, 15)
    assert store.figure("disk_lent_keys") == "0"


@pytest.mark.parametrize("declared", [(0,), (1, "s")])
@pytest.mark.parametrize(
    "command", ["XREADGROUP GROUP g old STREAMS s 0", "XAUTOCLAIM s g new 999999 0", "XCLAIM s g new 999999 1-1"]
)
def test_a_stream_keeps_the_unlogged_changes_of_a_script(store, command, declared):
    def state():
        return store.call("XINFO", "GROUPS", "s"), store.call("XPENDING", "s", "g", "-", "+", 1)[0][3]

    for line in ("XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g old STREAMS s >"):
        store.call(*line.split())
    unload(store)
    assert isinstance(store.call("EVAL", "return redis.call(unpack(ARGV))", *declared, *command.split()), list)
    before = state()
    unload(store)
    assert state() == before


def test_undeclared_keys_are_read_and_written_once_and_survive_a_kill(store):
    script = """
        local id = redis.call('incr', 'id')
        local job = redis.call('lpop', KEYS[1])
        redis.call('hset', 'job:' .. job, 'taken', id)
        redis.call('sunionstore', 'both', 'a', 'b')
        redis.call('append', ARGV[1], '!')
        redis.call('del', '')
        return {id, redis.call('hget', 'job:' .. job, 'data'), redis.pcall('lpush', 'id', 1).err ~= nil}"""
    with store.connect() as client:
        many(client, [(b"RPUSH", b"queue", b"7", b"8"), (b"HSET", b"job:7", b"data", b"seven"), (b"SADD", b"a", b"1")])
        many(client, [(b"SADD", b"b", b"2"), (b"MSET", b"id", b"41", ODD, b"odd", b"", b"empty")])
    store.call("FUNCTION", "LOAD", "REPLACE", "#!lua name=a\nredis.register_function('read', function() return"
               " redis.call('hget', 'job:7', 'taken') end)")  # fmt: skip
    unload(store)
    store.checkpoint()
    store.crash()
    assert store.call("EVAL", script, 1, "queue", ODD) == [42, b"seven", 1]
    store.crash()
    unload(store)
    assert store.call("FCALL", "read", 0) == b"42"
    assert store.call("EVAL_RO", "return redis.call('mget', 'id', ARGV[1], '')", 0, ODD) == [b"42", b"odd!", None]
    assert (store.call("SCARD", "both"), store.call("LRANGE", "queue", 0, -1)) == (2, [b"8"])
    assert store.call("DBSIZE") == 7


def test_a_script_lists_stored_keys_and_those_that_it_has_just_made(store):
    scan = """
        redis.call('set', 'key:new', 1) redis.call('del', 'key:0')
        local found, cursor = {}, '0'
        repeat
            local page = redis.call('scan', cursor, 'match', 'key:*', 'count', 40)
            cursor = page[1]
            for _, key in ipairs(page[2]) do found[#found + 1] = key end
        until cursor == '0'
        return {found, redis.call('dbsize'), redis.call('exists', redis.call('randomkey'))}"""
    delete = "local keys = redis.call('keys', 'key:*') for _, key in ipairs(keys) do redis.call('del', key) end"
    with store.connect() as client:
        assert client.call("EVAL", "return redis.call('randomkey')", 0) is None
        many(client, [(b"SET", b"key:%d" % number, b"v") for number in range(300)] + [(b"SET", b"stays", b"v")])
        store.checkpoint()
        pipeline = [(b"SET", b"key:unstored", b"v"), (b"SADD", b"key:set", b"v"), (b"EVAL", scan.encode(), b"0")]
        found, size, exists = many(client, pipeline)[-1]
        wanted = [b"key:new", b"key:set", b"key:unstored", *(b"key:%d" % number for number in range(1, 300))]
        assert (sorted(found), size, exists) == (sorted(wanted), 303, 1)
        assert "invalid cursor" in str(client.call("EVAL", "return redis.call('scan', 'x')", 0))
        assert client.call("EVAL", delete + " return #keys", 0) == 302
    assert store.crash().call("KEYS", "*") == [b"stays"]


def test_writes_of_a_script_to_other_databases_are_replayed_there(store):
    push = "redis.call('select', 2) return redis.call('rpush', 'list', 'b')"
    with store.connect() as client:
        many(client, [(b"RPUSH", b"list", b"zero"), (b"SET", b"taken", b"0"), (b"SELECT", b"2")])
        many(client, [(b"RPUSH", b"list", b"a"), (b"SET", b"taken", b"2")])
        unload(store)
        client.call("RPUSH", "last", "the workbench's log is now in database 2")
    assert store.call("EVAL", push, 0) == 2
    assert store.call("EVAL", "return {redis.call('move', 'taken', 2), redis.call('move', 'list', 3)}", 0) == [0, 1]
    with store.crash().connect() as client:
        held = many(client, [one for n in b"023" for one in ((b"SELECT", b"%c" % n), (b"LRANGE", b"list", b"0", b"9"))])
    assert held[1::2] == [[], [b"a", b"b"], [b"zero"]]


def test_a_watch_sees_the_write_to_an_undeclared_key_and_not_a_read(store):
    for call, reply in (("'get', 'key'", [b"PONG"]), ("'set', 'key', 1", None)):
        with store.connect() as client:
            client.call("WATCH", "key")
            store.call("EVAL", f"redis.call('incr', 'other') return redis.call({call})", 0)
            assert many(client, [(b"MULTI",), (b"PING",), (b"EXEC",)])[2] == reply


def test_a_script_loads_large_values_while_a_long_pipeline_waits_behind_it(store):
    large = os.urandom(1 << 20)
    store.call("MSET", "a", large, "b", large)
    script = (b"EVAL", b"return #table.concat(redis.call('mget', 'a', 'b'))", b"0")
    with store.connect() as client:
        replies = many(client, [(b"MULTI",), script, *[(b"RPUSH", b"list", large)] * 3, (b"EXEC",)])
    assert replies[-1] == [2 << 20, 1, 2, 3]


def test_a_script_cannot_use_the_commands_of_the_module(store):
    for call in ("'dynomite.end'", "'dynomite.unlogged', 'set', 'key', 1", "'dynomite.reply'"):
        assert str(store.call("EVAL", f"return redis.call({call})", 0)).startswith("ERR")
    assert str(store.call("DYNOMITE.UNLOGGED", "SET", "key", 1)).startswith("ERR")
    assert store.call("DBSIZE") == 0 and b"dynomite" not in repr(store.call("MODULE", "LIST")).encode()


@pytest.mark.parametrize("dump", [REDIS_SHORT, REDIS_LONG, VALKEY_LONG], ids=["redis listpack", "redis", "valkey"])
def test_a_hash_of_another_server_keeps_the_expiries_of_its_fields_or_is_refused(store, dump):
    reply = store.call("RESTORE", "hash", 0, dump, "REPLACE", "ABSTTL")
    if store.call("COMMAND", "INFO", "hpexpiretime") == [None]:
        assert "needs Valkey 9 or Redis 7.4" in str(reply) and "b'hash' is not stored" in store.log()
    else:
        unload(store)
        assert store.call("HPEXPIRETIME", "hash", "FIELDS", 3, "a", "b", "c") == EXPIRIES
        assert store.call("HMGET", "hash", "a", "b") == [b"1", b"two"]


@pytest.mark.parametrize("place", ["workbench", "records", "engine", "journal"])
def test_expired_fields_are_removed_and_so_is_a_hash_without_fields(store, place):
    if b"valkey_version" not in store.call("INFO", "server") or store.call("COMMAND", "INFO", "hsetex") == [None]:
        pytest.skip("needs Valkey 9")

    def transaction(*lines):
        with store.connect() as client:
            return many(client, [tuple(line.encode().split()) for line in ("MULTI", *lines, "EXEC")])[-1]

    keys = ("exists", "lock", "anew", "script", "listed", "old", "renewed", "string", "moved")
    dump = transaction(
        *(f"HSETEX {key} PX 400 FIELDS 1 f 1" for key in keys), "EXPIRE anew 900", "RENAME old renamed", "SET string 1",
        "HEXPIRE renewed 900 FIELDS 1 f", "HSET part f 1 g 2 h 3", "HPEXPIRE part 400 NX FIELDS 1 f",
        "HGETEX part PX 400 FIELDS 1 g", "MOVE moved 1", "COPY part copy DB 1", "DUMP part",
    )[-1]  # fmt: skip
    expired_s = time.time() + 0.41
    store.call("RESTORE", "restored", 0, dump)
    if place in ("records", "engine"):
        unload(store)
    if place == "engine":
        store.checkpoint()
    if place == "journal":
        store.crash()
    time.sleep(max(0, expired_s - time.time()))
    assert store.call("EXISTS", "exists", "renamed") == 0
    assert transaction("SET lock 1 NX", "HSET anew new 1", "HLEN part", "HLEN restored") == [b"OK", 1, 1, 1]
    calls = ("RPUSH script a", "SELECT 1", "EXISTS moved", "HLEN copy")
    assert store.call("EVAL", RUN_ALL, 0, *calls) == [1, b"OK", 0, 1]
    assert sorted(store.call("KEYS", "*")) == b"anew lock part renewed restored script string".split()
    reads = ("TTL anew", "HLEN anew", "GET lock", "LLEN script", "HKEYS part", "HGET renewed f", "DBSIZE")
    before = transaction(*reads)
    store.crash()
    assert before == transaction(*reads) == [-1, 1, b"1", 1, [b"h"], b"1", 7]


def test_an_unused_hash_is_removed_after_its_last_field(store):
    if store.call("COMMAND", "INFO", "hpexpire") == [None]:
        pytest.skip("needs Valkey 9 or Redis 7.4")
    for place in ("stored", "loaded"):
        unload(store)
        for value in ("7", "v" * 100):
            for name, last in (("gone", "HPEXPIRE {} 300"), ("later", "HPEXPIRE {} 900000"), ("kept", "HPERSIST {}")):
                key = f"{name}:{place}:{value}"
                calls = f"HSET {key} f {value} g 1", f"HPEXPIRE {key} 200 FIELDS 1 f", f"{last.format(key)} FIELDS 1 g"
                store.call("EVAL", RUN_ALL, 0, *calls)
    store.checkpoint()
    wait_for(lambda: store.call("DBSIZE") == 8, 30)
    assert [store.call("HGET", key, "g") for key in store.crash().call("KEYS", "*")] == [b"1"] * 8


@pytest.mark.parametrize("is_script", [False, True], ids=["transaction", "script"])
@pytest.mark.parametrize(
    "lines",
    [
        "HSETEX nx FNX FIELDS 1 f 1",
        "HSETEX XX EX 900 FIELDS 1 f 1 ; COPY XX copy ; HINCRBY copy f 1 ; RPUSH list a",
        "HSETEX fxx FNX KEEPTTL FIELDS 1 f 1",
        "HSETEX h EX 900 EX 800 FIELDS 1 f 1",
        "HSETEX h EX 900 FIELDS 1 f 1 ; RENAME h fields ; HINCRBY fields f 1",
        "MSETEX 1 k v EX 900 EX 800",
        "SET k get ; SET k new IFEQ get GET",
    ],
)
def test_a_write_that_the_workbench_logs_wrongly_survives_a_crash(store, lines, is_script):
    if b"valkey_version" not in store.call("INFO", "server") or store.call("COMMAND", "INFO", "msetex") == [None]:
        pytest.skip("needs Valkey 9.1")

    def contents():
        found = {key: (store.call("DUMP", key), store.call("PEXPIRETIME", key)) for key in keys}
        return found, store.call("DBSIZE")

    keys = ("nx", "XX", "fxx", "copy", "list", "h", "fields", "k", "KEEPTTL")
    store.checkpoint()
    if is_script:
        store.call("EVAL", RUN_ALL, 0, *lines.split(" ; "))
    else:
        with store.connect() as client:
            many(client, [tuple(line.encode().split()) for line in ("MULTI", *lines.split(" ; "), "EXEC")])
    store.call("RPUSH", "list", "b")
    before = contents()
    store.crash()
    assert contents() == before and before[1] > 1


def test_a_value_of_a_module_is_refused_and_logged(store):
    body = b"\x07\x81" + bytes(range(1, 9)) + b"\0" + b"\x09\0"  # type, module id, end of the value; version
    reply = store.call("RESTORE", "document", 0, body + crc64(body).to_bytes(8, "little"))
    assert str(reply).startswith("ERR") and "b'document' is not stored" in store.log()


@pytest.mark.parametrize("is_transaction", [False, True], ids=["pipeline", "transaction"])
def test_commands_behind_a_script_run_after_it(store, is_transaction):
    commands = [
        (b"EVAL", b"return {redis.call('incr', 'a'), redis.call('exists', 'b'), redis.call('dbsize')}", b"0"),
        (b"GET", b"a"), (b"MSET", b"b", b"1", b"c", b"1"), (b"EVAL", b"return redis.call('del', 'c')", b"0"),
        (b"EXISTS", b"b", b"c"),
    ]  # fmt: skip
    with store.connect() as client:
        replies = many(client, [(b"MULTI",), *commands, (b"EXEC",)])[-1] if is_transaction else many(client, commands)
    assert replies == [[1, 0, 1], b"1", b"OK", 1, 1]


def test_no_key_expires_in_the_middle_of_a_transaction(store):
    slow = b"for _ = 1, 3e6 do end"
    commands = [(b"RPUSH", b"list", b"a"), (b"PEXPIRE", b"list", b"2"), (b"EVAL", slow, b"0"), (b"EXISTS", b"list")]
    with store.connect() as client:
        assert many(client, [(b"MULTI",), *commands, (b"EXEC",)])[-1] == [1, 1, None, 1]


def test_a_command_that_the_workbench_is_missing_fails_alone(store):
    commands = [(b"RPUSH", b"list", b"a"), (b"XDELEX", b"none", b"IDS", b"1", b"1-1"), (b"BLPOP", b"list", b"0")]
    commands += [(b"HPERSIST", b"none", b"FIELDS", b"1", b"a"), (b"BLPOP", b"list", b"0")]
    with store.connect() as client:
        assert many(client, commands)[::2] == [1, [b"list", b"a"], None]


RUN_ALL = b"""
    local replies = {}
    for i, line in ipairs(ARGV) do
        local words = {}
        for word in line:gmatch('%S+') do words[#words + 1] = word end
        replies[i] = redis.pcall(unpack(words))
    end
    return replies"""
TEMPLATES = (
    "SET {a} 1", "GET {a}", "INCR {a}", "DEL {a} {b}", "MGET {a} {b}", "MSET {a} 2 {b} 3", "EXISTS {a} {b}", "TYPE {a}",
    "RPUSH {a} {b}", "LPOP {a}", "LMOVE {a} {b} LEFT RIGHT", "ZADD {a} 1 {b}", "ZUNIONSTORE {a} 1 {b}", "DBSIZE",
    "RENAME {a} {b}", "COPY {a} {b} DB {n} REPLACE", "MOVE {a} {n}", "SELECT {n}", "PEXPIREAT {a} 1", "PERSIST {a}",
    "PEXPIREAT {a} 4398046511104", "PEXPIRETIME {a}", "SORT {a} ALPHA STORE {b}",
)  # fmt: skip


def random_pipeline(rng):
    """Return single commands, scripts that declare no key, and transactions of both."""

    def line():
        a, b = rng.sample("abcdefghijkl", 2)
        return rng.choice(TEMPLATES).format(a=a, b=b, n=rng.randrange(3)).encode()

    def command():
        if rng.random() < 0.4:
            return b"EVAL", RUN_ALL, b"0", *(line() for _ in range(rng.randrange(1, 5)))
        return tuple(line().split())

    groups = [[command() for _ in range(3)] for _ in range(4)]
    return [one for group in groups for one in rng.choice((group, [(b"MULTI",), *group, (b"EXEC",)]))]


def test_random_scripts_without_declared_keys_get_the_replies_of_a_bare_server_through_kills(store):
    rng = random.Random(1)
    with BareStore(binary=store.options.workbench) as bare:
        for number in range(1, 121):
            pipeline = random_pipeline(rng)
            with store.connect() as ours, Resp(bare.host, bare.port) as theirs:
                assert repr(many(ours, pipeline)) == repr(many(theirs, pipeline)), pipeline
            if number % 40 == 0:
                assert differing(store.crash(), bare) == []
            elif rng.random() < 0.3:
                store.call("SWAPDB", 14, 15)


def test_the_read_counter_of_a_group_survives_a_crash(store):
    store.checkpoint()
    for number in (1, 2, 3):
        store.call("XADD", "s", number, "f", "v")
    for group in ("reading", "idle"):
        store.call("XGROUP", "CREATE", "s", group, 0)
    store.call("XREADGROUP", "GROUP", "reading", "c", "COUNT", 2, "STREAMS", "s", ">")
    before = store.call("XINFO", "GROUPS", "s")
    assert [group[9] for group in before] == [None, 2]
    assert store.crash().call("XINFO", "GROUPS", "s") == before
