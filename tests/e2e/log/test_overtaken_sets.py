"""Commands with several keys or databases that run while another client's write is on its way."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dynomite_mp.datastore.redis.writes import RedisCommands
from dynomite_mp.protocol.log.entries import OVERWRITE
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.log.set_aside import append_writes
from tests.e2e.log.stage import at_level, is_error, leader_first, log_stage
from tests.kit.cluster import many
from tests.kit.faults import Cuts, both_ways
from tests.kit.nodes import wait_for

# The late writes, the commands that overtake them, and the values by database and key. At first, k is 1 and o is 2.
CASES = [
    ("SET k 4", "BITOP NOT k k", {"0k": b"\xcb"}),
    ("SET k 4 EX 900", "BITOP OR k o k; INCR k", {"0k": b"7"}),
    ("SET k 4", "BITOP OR k k o; RENAME k t; BITOP AND t t o", {"0k": None, "0t": b"2"}),
    ("SET k 4", "BITOP OR k k o; RENAME k t", {"0t": b"6"}),
    ("SET o 0; SET k 4", "BITOP OR k k o", {"0k": b"4", "0o": b"0"}),
    ("SET k 4", "BITOP OR k k o; DEL o", {"0k": b"3"}),
    ("SET k 4", "BITOP OR k o", {"0k": b"2"}),
    ("SET k 4", "MOVE k 1", {"0k": None, "1k": b"4"}),
    ("SET k 4", "MOVE k 1; SELECT 1; MOVE k 2; SELECT 2; INCR k; MOVE k 0", {"0k": b"5", "1k": None, "2k": None}),
    ("SET k 4", "COPY k t DB 1; INCR k", {"0k": b"5", "1t": b"4"}),
    ("SET k 4", "EVAL redis.call('COPY','k','t','DB',1) 0", {"0k": b"4", "1t": b"4"}),
    ("SET k 4", "MOVE k 1; APPEND k new", {"0k": b"new", "1k": b"4"}),
    ("SET k 4", "EVAL redis.call('MOVE',ARGV[1],1) 0 k", {"0k": None, "1k": b"4"}),
    (
        "SELECT 1; SET k 4",
        "SELECT 1; INCR k; EVAL redis.call('SWAPDB',1,2) 0; SELECT 2; INCR k",
        {"1k": None, "2k": b"6"},
    ),
]


@pytest.fixture(scope="module")
def stage():
    with log_stage(peer_silence_ms=10_000, timeout=30_000) as running:
        yield running


@pytest.fixture
def cluster(stage):
    assert stage.cluster.nodes[0].call("FLUSHALL") == b"OK"
    yield stage.cluster
    for database in range(3):
        stage.cluster.wait_equal(database)


def commands_in(text):
    return [tuple(one.split()) for one in text.split(";")]


def run(client, commands):
    assert not any(is_error(client.call(*words)) for words in commands)


def overtake(cluster, late, later):
    leader, follower, _ = leader_first(cluster)
    if not (cuts := Cuts()).is_usable:
        pytest.skip("nftables cannot be used")
    with at_level(follower, "DC_ONE") as first, at_level(leader, "DC_ONE") as second:
        cluster.wait_equal()
        run(first, [["INCR", "seen"]])
        try:
            cuts.cut(both_ways([follower], [node for node in cluster.nodes if node is not follower]))
            run(first, late)
            run(second, later)
        finally:
            cuts.remove()
        run(first, [["INCR", "seen"]])


@pytest.mark.parametrize(("late", "later", "values"), CASES)
def test_a_late_set_and_the_later_commands_both_count(cluster, late, later, values):
    with at_level(cluster.nodes[0], "DC_QUORUM") as client:
        run(client, [["MSET", "k", 1, "o", 2]])
        overtake(cluster, commands_in(late), commands_in(later))
        for (database, key), value in values.items():
            run(client, [["SELECT", database]])
            assert (client.call("GET", key), client.call("TTL", key) < 0) == (value, True)


def test_pfmerge_is_repeated_on_a_late_set(cluster):
    with at_level(cluster.nodes[0], "DC_QUORUM") as client:
        run(client, commands_in("PFADD k a; PFADD o b; PFADD new c d e"))
        overtake(cluster, [["SET", "k", client.call("GET", "new")]], commands_in("PFMERGE k o; PFCOUNT o; PFADD k f"))
        assert client.call("PFCOUNT", "k") == 5


@pytest.mark.parametrize("renewal", ["EXPIRE k 9000 GT", "EXPIRE k 9000 XX"])
def test_a_late_set_keeps_a_conditional_expiry(cluster, renewal):
    with at_level(cluster.nodes[0], "DC_QUORUM") as client:
        run(client, [["SET", "k", 1, "EX", 500]])
        overtake(cluster, commands_in("SET k 4 EX 500"), commands_in(renewal))
        assert (client.call("GET", "k"), client.call("TTL", "k") > 500) == (b"4", True)


def test_a_job_is_either_moved_or_popped(cluster):
    with at_level(cluster.nodes[0], "DC_QUORUM") as mover, at_level(cluster.nodes[1], "DC_QUORUM") as worker:
        for key in range(40):
            run(mover, [["RPUSH", key, "job"]])
            mover.send("MOVE", key, 1)
            run(worker, [["LLEN", key]] * (key % 4))
            assert (worker.call("LPOP", key), mover.reply()) in ((b"job", 0), (None, 1))


def test_move_loses_no_concurrent_increment(cluster):
    leader, follower, _ = leader_first(cluster)
    with (
        at_level(leader, "DC_QUORUM") as counter,
        at_level(follower, "DC_QUORUM") as mover,
        ThreadPoolExecutor() as pool,
    ):
        counting = pool.submit(run, counter, [["INCR", "k"]] * 1000)
        wait_for(lambda: mover.call("EXISTS", "k"), 30, "the first increment")
        assert mover.call("MOVE", "k", 1) == 1
        counting.result()
        run(mover, [["SELECT", 1]])
        assert int(mover.call("GET", "k")) + int(counter.call("GET", "k") or 0) == 1000


def test_writes_that_are_set_aside_are_named_and_can_be_applied(cluster):
    node, other, _ = cluster.nodes
    path = Path(str(node.conf["data_dir"]), "set-aside")
    writes = [(OVERWRITE, number, (), request("SET", "k", number), b"", 0) for number in (1, 0)]
    append_writes(path.parent, map(RedisCommands().for_client, writes))

    def is_named():
        return str(path) in other.command("recover", "--conf", str(other.conf_path), timeout_s=60).stdout

    wait_for(is_named, 60, "the file's name")
    assert "set aside" in other.command("health", "--conf", str(other.conf_path), timeout_s=60).stdout
    with other.connect() as client:
        client.send_raw(path.read_bytes())
        assert [client.reply() for _ in range(4)] == [b"OK"] * 4
        assert many(client, commands_in("GET k; SELECT 1; GET k")) == [b"0", b"OK", b"1"]
    path.unlink()
    wait_for(lambda: not is_named(), 60, "the end of the warning")
