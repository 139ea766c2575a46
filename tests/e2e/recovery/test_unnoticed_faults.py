"""Faults that no process reports: clocks and deadlines that only a datastore sees, unreadable sectors, and writes that
a script keeps out of the append-only file."""

import contextlib
import os
import shutil
import signal
import subprocess
import time

import pytest

from tests.e2e.log.stage import PATIENT, is_error, leader_first, log_stage, stored, total
from tests.e2e.recovery.test_lost_disks import kill, recover, start
from tests.kit import damage
from tests.kit.cluster import many
from tests.kit.freezing import freeze
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios.disk_full import SmallDisk, can_mount
from tests.kit.wall_clock import give_own_clock, set_clock

pytestmark = pytest.mark.slow
EXTERNAL_PORT = 6390
DAY_S = 86_400
AHEAD, RELOADED = "ahead of the others", "the keys with deadlines are reloaded"


@pytest.fixture(scope="module")
def external():
    """Each node has an external Redis, and only that server has a clock of its own."""
    with contextlib.ExitStack() as stack:

        def prepare(nodes):
            for node in nodes:
                give_own_clock(node)
                environ = {**os.environ, "LD_PRELOAD": node.environ.pop("LD_PRELOAD")}
                options = "--bind", node.host, "--port", str(EXTERNAL_PORT), "--protected-mode", "no", "--save", ""
                server = subprocess.Popen(
                    ["redis-server", *options], env=environ, cwd=node.directory, stdout=subprocess.DEVNULL
                )
                stack.enter_context(server)
                stack.callback(server.kill)
                node.conf["servers"] = [f"{node.host}:{EXTERNAL_PORT}:1"]

        with log_stage(prepare=prepare, **PATIENT) as stage:
            yield stage.cluster


def sessions_at(node):
    with Resp(node.host, EXTERNAL_PORT) as store:
        return len(store.call("KEYS", "session*"))


@pytest.mark.parametrize("is_stopped", [False, True], ids=["at the leader", "while its node is stopped"])
def test_keys_that_a_datastore_has_expired_by_its_own_clock_are_reloaded(external, is_stopped):
    external.wait_leading()
    victim = leader_first(external)[0]
    with victim.connect(30) as client:
        many(client, [("SET", f"session{number}", number, "NX", "EX", 1000) for number in range(50)])
    wait_for(lambda: [sessions_at(node) for node in external.nodes] == [50] * 3, 30, "the keys")
    if is_stopped:
        victim.stop()
    set_clock(victim, 2000)
    if not is_stopped:  # the leader must not tell its followers that this key is missing
        victim.call("INCR", "session1")
    wait_for(lambda: not sessions_at(victim), 30, "the datastore's clock to be ahead")
    if not is_stopped:
        health = "health", "--conf", str(victim.conf_path)
        wait_for(lambda: "datastore's clock" in victim.command(*health).stdout, 30, "the warning", poll_s=0.5)
        wait_for(lambda: leader_first(external)[0] is not victim, 30, "another leader")
    set_clock(victim, 0)
    if is_stopped:
        victim.start()
    wait_for(lambda: [sessions_at(node) for node in external.nodes] == [50] * 3, 30, "the keys to be reloaded")
    assert victim.call("TTL", "session1") > 0


def test_a_leader_whose_datastores_clock_is_behind_hands_over(external):
    external.wait_leading()
    victim = leader_first(external)[0]
    set_clock(victim, -2000)
    try:
        wait_for(lambda: leader_first(external)[0] is not victim, 30, "another leader")
    finally:
        set_clock(victim, 0)


def test_keys_that_a_managed_datastore_has_expired_before_the_workers_started_are_reloaded():
    def prepare(nodes):
        for node in nodes:
            give_own_clock(node)

    def has_expired():
        with contextlib.suppress(OSError):  # the datastore is starting
            return stored(victim, "EXISTS", "session") == 0

    with log_stage(datastore_persistence=None, prepare=prepare, **PATIENT) as stage:
        leader, _, victim = leader_first(stage.cluster)
        assert leader.call("SET", "session", "v", "NX", "EX", 1000) == b"OK"
        wait_for(lambda: stored(victim, "EXISTS", "session"), 30, "the key")
        victim.stop()
        set_clock(victim, 2000)
        victim.start(wait=False)
        wait_for(lambda: len(victim.processes()) > 1, 30, "the datastore's process", poll_s=0.001)
        victim.signal(signal.SIGSTOP)
        wait_for(has_expired, 30, "the early expiry")
        set_clock(victim, 0)
        victim.signal(signal.SIGCONT)
        wait_for(lambda: stored(victim, "GET", "session") == b"v", 30, "the reload")


def test_a_node_heals_files_with_unreadable_sectors_and_keeps_writes_that_a_script_did_not_propagate():
    with log_stage(datastore_persistence=None, **PATIENT) as stage:
        victim = leader_first(stage.cluster)[0]
        assert victim.call("EVAL", "redis.set_repl(redis.REPL_NONE) return redis.call('INCR', KEYS[1])", 1, "n") == 1
        victim.stop()
        victim.start()
        assert stored(victim, "GET", "n") == b"1"
        victim.stop()
        patterns = "node.json", "replication", "log/*/ballot", "log/*/terms", "log/*/identity", "datastore/*/*.incr.aof"
        damage.make_unreadable(victim, [max(damage.data_dir(victim).glob(pattern)) for pattern in patterns])
        victim.start()
        stage.cluster.wait_leading()
        wait_for(lambda: stored(victim, "GET", "n") == b"1", 30, "the full sync")
        assert "unreadable sector" in victim.log()


def test_a_follower_that_was_away_while_fields_expired_ends_with_the_leaders_fields():
    def values(call):
        return {key: (call("HMGET", key, "f", "new"), call("TTL", key) > 0) for key in (*commands, "moved", "copied")}

    commands = {
        "a": ["HPERSIST a FIELDS 1 f"],
        "b": ["HINCRBY b f 1"],
        "c": ["HINCRBYFLOAT c f 2"],
        "d": ["MULTI", "HPERSIST d FIELDS 1 f", "RENAME d moved", "EXEC"],
        "e": ["MULTI", "HPERSIST e FIELDS 1 f", "HINCRBYFLOAT e f 2", "EXEC"],
        "g": ["EXPIRE g 9000", "MULTI", "HDEL g other", "HSET g new 1", "EXEC"],
        "h": ["HSET copied new 1", "HDEL h other", "COPY h copied REPLACE"],
    }
    with log_stage(datastore_engine="lmdb", datastore_persistence=None, **PATIENT) as stage:
        leader, _, victim = leader_first(stage.cluster)
        deadline_s = int(time.time()) + 8
        for key in commands:
            leader.call("HSET", key, "other", 1, "f", 5)
            assert leader.call("HEXPIREAT", key, deadline_s, "FIELDS", 1, "f") == [1]
        victim.stop()
        with Resp(leader.host) as client:
            for command in (one for own in commands.values() for one in own):
                assert not is_error(client.call(*command.split()))
        wait_for(lambda: time.time() > deadline_s, 30, "the deadline")
        expected = values(leader.call)
        victim.start()
        stage.cluster.wait_leading()
        assert values(lambda *words: stored(victim, *words)) == expected


def test_a_memcached_whose_nodes_clock_was_wrong_gets_the_right_deadlines():
    def seconds_left(node, key=b"lock"):
        with Text(node.runtime_dir / "datastore.sock") as store:
            return int(store.call(b"mg %b t" % key).partition(b" t")[2] or 0)

    def prepare(nodes):
        for node in nodes:
            give_own_clock(node)

    with log_stage(data_store="memcache", prepare=prepare, **PATIENT) as stage:
        leader, _, victim = leader_first(stage.cluster)
        set_clock(victim, -3600)
        victim.logged("behind the others", 30)
        with Text(leader.host) as client:
            assert client.call(b"add lock 0 600 2\r\nme") == b"STORED\r\n"
        # If the other clocks follow this one, the victim may lead before it has reloaded the item.
        assert wait_for(lambda: seconds_left(victim), 30, "the item") < 700
        with Text(victim.runtime_dir / "datastore.sock") as store:  # as if set before the node noticed its wrong clock
            assert store.call(b"touch lock 4200") == b"TOUCHED\r\n"
        set_clock(victim, 0)
        wait_for(lambda: 0 < seconds_left(victim) <= 601, 30, "the right deadline")

        with Text(leader.host) as client:  # memcached gets a deadline beyond 30 days by its own clock
            assert client.call(b"add far 0 %d 1\r\nv" % (time.time() + 90 * DAY_S)) == b"STORED\r\n"
        wait_for(lambda: seconds_left(victim, b"far"), 30, "the item")
        for _ in range(3):  # the replica's regular check, once a second, may happen to precede the reload
            reports = victim.log().count(AHEAD)
            set_clock(victim, 365 * DAY_S)
            wait_for(lambda reports=reports: victim.log().count(AHEAD) > reports, 30, "the wrong clock")
            time.sleep(1.1)
            reloads = victim.log().count(RELOADED)
            set_clock(victim, 0)
            wait_for(lambda reloads=reloads: victim.log().count(RELOADED) > reloads, 30, "the reload")
            assert 89 * DAY_S < seconds_left(victim, b"far") < 91 * DAY_S


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
def test_evictions_do_not_explain_a_flushed_datastore(policy):
    with log_stage(datastore_maxmemory_bytes=12 << 20, datastore_eviction_policy=policy, **PATIENT) as stage:
        leader = leader_first(stage.cluster)[0]
        assert leader.call("INCR", "n") == 1
        freeze(io_worker := leader.pid_of("io[0]"))  # or it may evict n at the followers too, before the flush
        with leader.store() as store:
            for number in range(300):
                store.call("SET", f"cached{number}", "x" * 50_000, "EX", 1000)
            store.call("FLUSHALL")
        os.kill(io_worker, signal.SIGCONT)
        wait_for(lambda: total(stage.cluster, "log_full_syncs"), 30, "a full sync")
        stage.cluster.wait_leading()
        assert leader.call("INCR", "n") == 2


def test_a_full_leader_whose_append_only_file_loses_a_write_reloads_its_key():
    with log_stage(datastore_persistence=None, **PATIENT) as stage:
        nodes = stage.cluster.nodes
        assert nodes[0].call("RPUSH", "jobs", "one", "two") == 2
        for node in nodes:
            stored(node, "CONFIG", "SET", "maxmemory", 1)
        assert nodes[0].call("LPOP", "jobs") == b"one"
        victim = leader_first(stage.cluster)[0]
        kill(victim)
        damage.note_power_failure(victim)
        path = damage.append_only_files(victim)[-1]
        os.truncate(path, path.read_bytes().rindex(b"*2\r\n$4\r\nLPOP"))
        start(victim)
        wait_for(lambda: stored(victim, "LRANGE", "jobs", 0, -1) == [b"two"], 30, "the reload")


def test_a_node_starts_on_a_full_disk_and_full_disks_are_named(tmp_path):
    if not can_mount(tmp_path):
        pytest.skip("it needs root to mount a small file system")
    disks = {}

    def prepare(nodes):
        for node in nodes:
            damage.data_dir(node).mkdir(parents=True, exist_ok=True)
            disks[node] = SmallDisk(damage.data_dir(node), 32)

    with log_stage(prepare=prepare, peer_silence_ms=2000) as stage, contextlib.ExitStack() as stack:
        for node, disk in disks.items():
            stack.callback(disk.close)
            stack.callback(node.stop)  # first, or it would write into the folder under the disk while that is deleted
        *others, victim = leader_first(stage.cluster)
        victim.stop()
        disks[victim].fill()
        victim.start()
        assert victim.call("INCR", "n") == 1
        for node in others:
            disks[node].fill()
        wait_for(lambda: is_error(victim.call("APPEND", "text", "x" * 100_000)), 60, "the disks to be full")
        wait_for(lambda: "can write to its datastore and disk" in recover(victim), 30, poll_s=0.5)
        assert "--lost" not in recover(victim)
        assert "No space left" in victim.command("health", "--conf", str(victim.conf_path)).stdout
        for disk in disks.values():
            disk.clear()
        wait_for(lambda: stored(victim, "GET", "n") == b"1", 30, "it to catch up")


def test_an_append_only_file_that_is_shortened_under_its_server_is_rewritten(nodes):
    node = nodes.start()
    assert node.call("SET", "before", 1) == b"OK"
    os.truncate(shortened := damage.append_only_files(node)[-1], 0)
    wait_for(lambda: node.call("INCR", "after") and not shortened.exists(), 60, "the rewrite")
    assert node.restart().call("EXISTS", "before", "after") == 2


@pytest.mark.parametrize("fault", ["deleted", "replaced", "folder moved"])
def test_an_append_only_file_that_is_lost_under_its_server_is_rewritten(nodes, fault):
    node = nodes.start(datastore_persistence="aof_everysec")
    node.call("SET", "before", 1)
    path, other = damage.append_only_files(node)[-1], node.directory / "other"
    if fault == "deleted":
        path.unlink()
    elif fault == "replaced":
        shutil.copy2(path, other).replace(path)
    else:
        path.parent.rename(other)
    manifest = path.with_name("appendonly.aof.manifest")
    wait_for(lambda: manifest.exists() and path.name not in manifest.read_text(), 60, "the rewrite")
    node.call("SET", "after", 1)
    assert node.restart().call("EXISTS", "before", "after") == 2


def test_a_shortened_append_only_file_is_noticed_although_its_server_dies_before_the_next_sync():
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        leader, victim, _ = leader_first(stage.cluster)
        assert leader.call("SET", "before", 1) == b"OK"
        wait_for(lambda: stored(victim, "EXISTS", "before") == 1, 30, "the first write")
        path = damage.append_only_files(victim)[-1]
        wait_for(lambda: (sample := path.with_name("sample")).exists() and sample.stat().st_size, 30, "a sample")
        os.kill(victim.pid_of("replication"), signal.SIGSTOP)
        os.truncate(path, 0)
        assert leader.call("SET", "after", 1) == b"OK"
        wait_for(lambda: stored(victim, "EXISTS", "after") == 1, 30, "the second write")
        kill(victim)
        start(victim)
        wait_for(lambda: stored(victim, "EXISTS", "before", "after") == 2, 30, "both keys")


@pytest.mark.parametrize("lost", ["middle", "start", "start after a rewrite"])
def test_an_append_only_file_that_is_missing_whole_transactions_is_noticed_without_a_sample(lost):
    with log_stage(datastore_persistence="aof_everysec", **PATIENT) as stage:
        leader, victim, _ = leader_first(stage.cluster)
        if "rewrite" in lost:
            replaced = damage.append_only_files(victim)[-1]
            stored(victim, "BGREWRITEAOF")
            wait_for(lambda: not replaced.exists(), 30, "the rewrite")
        path, ends = damage.append_only_files(victim)[-1], []
        for key in "abc":
            assert leader.call("INCR", key) == 1
            wait_for(lambda key=key: stored(victim, "EXISTS", key) == 1, 30, "the write")
            ends.append(path.read_bytes().rindex(b"EXEC\r\n") + 6)
        kill(victim)
        path.with_name("sample").unlink(missing_ok=True)
        content = path.read_bytes()
        path.write_bytes(content[: ends[0] if lost == "middle" else 0] + content[ends[1] :])
        start(victim)
        wait_for(lambda: stored(victim, "MGET", *"abc") == [b"1"] * 3, 30, "all keys")
