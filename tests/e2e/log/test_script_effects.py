"""An entry holds the effects of a script or the values of its keys, and no script reaches the stored position."""

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total
from tests.kit.cluster import contents, many
from tests.kit.nodes import wait_for

LARGE = [b"%04d" % number + os.urandom(500) for number in range(1000)]
MOVE_JOB = "return redis.call('RPOPLPUSH', KEYS[1], ARGV[1])"
SPIN = """
local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
redis.call('RPUSH', ARGV[1], 'x')
redis.call('SELECT', 2)
redis.call('INCR', ARGV[1])
redis.log(redis.LOG_WARNING, 'the script spins')
local ends = now() + 5e5
while now() < ends do for _ = 1, 1e5 do end end"""
LIBRARY = """#!lua name=listing
redis.register_function('push', function(_, args) return _G.redis.call('RPUSH', args[1], 'x') end)
redis.register_function{
  function_name='names', callback=function() return redis.call('KEYS', '*') end, flags={'no-writes'}}"""


@pytest.fixture(scope="module", params=["valkey", "lmdb"])
def stage(request):
    conf = {"datastore_persistence": None} if request.param != "valkey" else {}
    with log_stage(datastore_engine=request.param, **conf, **PATIENT) as running:
        assert running.cluster.nodes[0].call("FUNCTION", "LOAD", LIBRARY) == b"listing"
        yield running


@pytest.fixture
def cluster(stage):
    """The test must cause no full sync."""
    cluster = stage.cluster
    assert cluster.nodes[0].call("FLUSHALL") == b"OK"
    yield cluster
    for database in range(3):
        cluster.wait_equal(database)
    assert not [node for node in cluster.nodes if "full sync" in node.log() or "starts anew" in node.log()]


def in_memory(cluster):
    if cluster.nodes[0].conf["datastore_engine"] != "valkey":
        pytest.skip("the disk store does not serve this command")


@pytest.mark.parametrize(
    "words",
    [
        ("EVAL", "redis.call('RPUSH', KEYS[1], 'x')" + MOVE_JOB, 1, "jobs", "7"),
        ("EVAL", "return redis.call('RPUSH', 7, 'x')", 0),
        ("EVAL", "redis.call('RPUSH', 'a', 'x') return redis.call(ARGV[1], 'a', '7', 'LEFT', 'LEFT')", 0, "lmove"),
        ("EVAL", "-- load(it)\nreturn redis.call('RPUSH', KEYS[1], 'x')", 1, "7"),
        ("EVAL", "return rawget(_G, 'redis').call('RPUSH', '7', 'x')", 0),
        ("EVAL", "return loadstring('return _G.redis.call(...)')('RPUSH', '7', 'x')", 0),
        ("FCALL", "push", 0, "7"),
    ],
    ids=["second key", "number", "computed", "comment", "globals", "loaded", "function"],
)
def test_only_the_change_of_an_undeclared_key_travels(cluster, words):
    leader, follower, _ = leader_first(cluster)
    assert leader.call("RPUSH", "7", *LARGE) == len(LARGE)
    cluster.wait_equal()
    before = [total(cluster, name) for name in ("log_reloaded_keys", "peer_request_bytes")]
    assert not is_error(follower.call(*words))
    wait_for(lambda: {stored(node, "LLEN", "7") for node in cluster.nodes} == {len(LARGE) + 1})
    assert total(cluster, "log_reloaded_keys") == before[0]
    assert total(cluster, "peer_request_bytes") - before[1] < sum(map(len, LARGE))


@pytest.mark.parametrize(
    "commands",
    [
        [("SORT", "ids", "BY", "weight*", "STORE", "sorted")],
        [("MULTI",), ("SORT", "ids", "BY", "weight*", "STORE", "a"), ("RENAME", "a", "sorted"), ("EXEC",)],
        [("EVAL", "redis.call('SORT', 'ids', 'BY', 'weight*', 'STORE', 'a') redis.call('MOVE', 'a', 1)"
          "redis.call('SELECT', 1) redis.call('COPY', 'a', 'sorted', 'DB', 0)", 0)],
    ],
    ids=["alone", "transaction", "script"],
)  # fmt: skip
def test_a_write_with_an_unknown_effect_travels_as_a_value(cluster, commands):
    in_memory(cluster)
    reloaded = total(cluster, "log_reloaded_keys")
    with at_level(cluster.nodes[1], "DC_QUORUM") as client:
        replies = many(client, [("MSET", "weight1", 9, "weight2", 3), ("RPUSH", "ids", 1, 2), *commands])
    assert not any(map(is_error, replies)), replies
    wait_for(lambda: all(stored(node, "LRANGE", "sorted", 0, -1) == [b"2", b"1"] for node in cluster.nodes))
    assert total(cluster, "log_reloaded_keys") == reloaded


@pytest.mark.parametrize(
    "calls",
    [
        "redis.call('MOVE', 'k', 1) redis.call('SWAPDB', 1, 2)",
        "redis.call('SWAPDB', 0, 2) redis.call('INCR', 'k')",
        "redis.call('SWAPDB', 0, 1) redis.call('SELECT', 1) redis.call('INCR', 'k') redis.call('SWAPDB', 1, 2)",
    ],
    ids=["value before", "missing behind", "between two"],
)
def test_the_keys_of_an_entry_follow_a_swap_of_databases(cluster, calls):
    in_memory(cluster)
    leader, follower, _ = leader_first(cluster)
    assert [follower.call("INCRBY", "k", 7), follower.call("EVAL", calls, 0)] == [7, None]
    assert list(contents(leader, database=2)) == [b"k"]
    cluster.wait_equal(2)


def test_a_dirty_key_follows_a_swap_of_databases(cluster):
    """The follower is missing the key as if it had expired there, and applies the swap before it has reloaded it."""
    in_memory(cluster)
    leader, follower, _ = leader_first(cluster)
    with at_level(leader, "DC_QUORUM") as client:
        assert client.call("SET", "k", "v", "EX", 1000) == b"OK"
        wait_for(lambda: stored(follower, "UNLINK", "k"))
        worker = follower.pid_of("io[0]")
        os.kill(worker, signal.SIGSTOP)
        try:
            assert client.call("PERSIST", "k") == 1
            assert client.call("EVAL", "return redis.call('SWAPDB', 0, 2)", 0) == b"OK"
        finally:
            os.kill(worker, signal.SIGCONT)
    wait_for(lambda: list(contents(follower, database=2)) == [b"k"])


def test_a_crash_during_a_script_costs_only_its_keys(cluster):
    leader, follower, _ = leader_first(cluster)

    def spins():
        logs = [path for path in leader.directory.rglob("*.log") if path.is_file()]
        return sum(path.read_bytes().count(b"the script spins") for path in logs)

    before = spins()
    with at_level(follower, "DC_QUORUM") as client:
        client.send("EVAL", SPIN, 0, "undeclared")
        worker = leader.pid_of("io[0]")
        wait_for(lambda: spins() > before, 30, poll_s=0.005)
        os.kill(worker, signal.SIGKILL)
        assert client.reply() is None
    wait_for(lambda: leader.pid_of("io[0]") not in (0, worker) and leader.call("PING"), 30)
    cluster.wait_leading()
    wait_for(lambda: [stored(node, "LLEN", "undeclared") for node in cluster.nodes] == [1] * 3, 30)


def test_a_job_that_a_script_moves_survives_the_leader():
    jobs = [b"%d" % number for number in range(300)]
    with log_stage() as stage, ThreadPoolExecutor(1) as pool:
        leader, follower, _ = leader_first(stage.cluster)
        with at_level(follower, "DC_QUORUM") as client, contextlib.ExitStack() as stack:
            assert client.call("LPUSH", "jobs", *jobs) == len(jobs)
            moved = pool.submit(lambda: [client.call("EVAL", MOVE_JOB, 1, "jobs", "active") for _ in jobs])
            wait_for(lambda: stored(leader, "LLEN", "active") > 20, 30, poll_s=0.001)
            stack.enter_context(fault(stage, "kill-node", leader))
            assert moved.result() == jobs
            assert client.call("LRANGE", "active", 0, -1) == jobs[::-1]


def test_no_script_sees_the_position(cluster):
    node = cluster.nodes[1]
    for name in ("EVAL", "EVAL_RO"):
        assert node.call(name, "return redis.call('RANDOMKEY')", 0) is None
    assert node.call("INCR", "a") == 1
    rename_all = "for _, key in ipairs(redis.call('KE' .. 'YS', '*')) do redis.call('RENAME', key, 'new:' .. key) end"
    assert node.call("EVAL", rename_all, 0) is None
    listing = "return {redis.call('KEYS', '*'), redis.call('SCAN', 0)[2], redis.call('DBSIZE')}"
    for name in ("EVAL", "EVAL_RO"):
        assert node.call(name, listing, 0) == [[b"new:a"], [b"new:a"], 1]
    for name in ("FCALL", "FCALL_RO"):
        assert node.call(name, "names", 0) == [b"new:a"]


def test_no_script_names_the_position(cluster):
    node = cluster.nodes[1]
    (position,) = stored(node, "KEYS", "*")
    assert node.call("SET", "a", "x") == b"OK"
    calls = (
        "'GET', K", "'DEL', 'none', K", "'RENAME', 'a', K", "'RENAME', K, 'b'", "'MOVE', K, 1", "'COPY', K, 'b'",
        "'MSET', 'a', 'x', K, 'x'", "'EXP' .. 'IRE', K, 1", "'EXISTS', 'a', K",
    )  # fmt: skip
    for call in calls:
        for way in ("redis.call", "redis.pcall", "_G.redis.call"):
            reply = node.call("EVAL", f"local K = '\\255' .. ARGV[1] return {way}({call})", 0, position[1:])
            assert is_error(reply, "position of the replication log"), (call, way, reply)
    assert is_error(node.call("EVAL_RO", "return redis.call('GET', ARGV[1])", 0, position), "position of the")
    assert node.call("INCR", "n") == 1


@pytest.mark.parametrize("call", ["'FLUSHDB'", "'FLUSHALL'", "'SWAPDB', 0, 1"])
def test_a_script_does_not_flush_or_swap_the_position_away(cluster, call):
    in_memory(cluster)
    node = cluster.nodes[1]
    assert node.call("EVAL", f"redis.call('SET', 'a', 1) redis.call({call}) return redis.call('INCR', 'b')", 0) == 1
    assert node.call("INCR", "b") == 2
    wait_for(lambda: {stored(one, "GET", "b") for one in cluster.nodes} == {b"2"})
    for one in cluster.nodes:
        with one.store() as store:
            first, _, second = many(store, [("KEYS", RESERVED + b"*"), ("SELECT", 1), ("KEYS", RESERVED + b"*")])
        assert (len(first), second) == (1, [])


def test_a_flush_of_a_full_datastore_keeps_the_position(cluster):
    in_memory(cluster)
    leader = cluster.leader_of(b"k")
    assert leader.call("INCR", "k") == 1
    stored(leader, "CONFIG", "SET", "maxmemory", 1)
    try:
        assert leader.call("EVAL", "redis.call('DEL', 'k') return redis.call('FLUSHDB')", 0) == b"OK"
    finally:
        stored(leader, "CONFIG", "SET", "maxmemory", 0)
    assert leader.call("INCR", "k") == 1


def test_a_key_with_the_latest_deadline_can_be_moved(cluster):
    leader, *_ = leader_first(cluster)
    for key in range(20):
        assert leader.call("SET", key, "v", "PXAT", 2**63 - 1) == b"OK"
        assert leader.call("MOVE", key, 1) == 1
    with leader.connect() as client:
        assert many(client, [("SELECT", 1), ("EXISTS", *range(20))]) == [b"OK", 20]
