"""Replicas lose disks, files and power. tests/unit/replication/log/test_recovery.py has more, in virtual time."""

import json
import os
import re
import signal
from pathlib import Path

import pytest

from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total, wait_role
from tests.kit import damage
from tests.kit.cluster import counters_of, many
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for
from tests.kit.scenarios import moves

pytestmark = pytest.mark.slow
DURABLE = {"datastore_persistence": "aof_everysec", "read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
KEYS = 2000


@pytest.fixture
def stage():
    with log_stage(**DURABLE, **PATIENT) as stage:
        with stage.cluster.nodes[0].connect(30) as client:
            assert set(many(client, [(b"SET", b"k%d" % number, b"v") for number in range(KEYS)])) == {b"OK"}
        stage.cluster.wait_equal()
        yield stage


def kill(*nodes):
    signal_all([process for node in nodes for process in node.processes()], signal.SIGKILL)
    for node in nodes:
        node.wait()


def start(*nodes):
    for node in nodes:
        node.start(wait=False)
    for node in nodes:
        node.wait_ready(60)


def recover(node, *words):
    done = node.command("recover", "--conf", str(node.conf_path), *words, timeout_s=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


def wait_stuck(node, absent):
    def waits():
        stuck = json.loads(recover(node, "--json"))["stuck"]
        return stuck and stuck[0]["waits_for"] == sorted(one.conf["dyn_listen"] for one in absent)

    wait_for(waits, 60, "recover to name the absent nodes", poll_s=0.2)


def assert_whole(stage, count=KEYS):
    stage.cluster.wait_leading()
    stage.cluster.wait_equal()
    assert [len(stored(node, "KEYS", "k*")) for node in stage.cluster.nodes] == [count] * 3


def test_two_new_disks_wait_for_the_survivor(stage):
    survivor, *others = leader_first(stage.cluster)
    kill(survivor, *others)
    for node in others:
        damage.lose_disk(node)
    start(*others)
    wait_stuck(others[0], [survivor])
    wait_for(lambda: is_error(others[0].call("SET", "k1", "new"), "nothing was executed"), 60)
    start(survivor)
    assert_whole(stage)


def test_a_flipped_bit_in_the_log_is_noticed_and_the_others_wait_for_the_replica_that_has_all(stage):
    a, b, c = leader_first(stage.cluster)
    kill(c)
    with a.connect(30) as client:
        assert [client.call("INCR", "n") for _ in range(200)][-1] == 200
    kill(a, b)
    damage.flip_bit(damage.log_files(b, "entries-*")[-1], -9000)
    start(b, c)
    wait_stuck(c, [a])
    start(a)
    assert_whole(stage)
    assert c.call("GET", "n") == b"200"


def test_a_lagging_replica_applies_the_logs_of_two_that_have_lost_their_datastores(stage):
    a, b, c = leader_first(stage.cluster)
    c.stop()
    with a.connect(30) as client:
        assert client.call("SET", "large", bytes(5_000_000)) == b"OK"
        assert [client.call("INCR", "n") for _ in range(200)][-1] == 200
    kill(a, b)
    for node in (a, b):
        damage.lose_datastore(node)
    start(a, b, c)
    assert_whole(stage)
    assert (stored(a, "GET", "n"), stored(a, "STRLEN", "large")) == (b"200", 5_000_000)


def test_a_lost_node_that_returns_saves_the_writes_that_the_leader_is_missing(stage):
    a, b, c = leader_first(stage.cluster)
    c.stop()
    assert [a.call("INCR", "n") for _ in range(5)][-1] == 5
    kill(a, b)
    start(c)
    wait_stuck(c, [a, b])
    recover(c, "--lost", f"{a.host},{b.host}", "--yes")
    start(a, b)
    assert_whole(stage)
    wait_for(lambda: "lost-writes" in recover(c), 60, "the report", poll_s=0.2)
    (path,) = Path(str(a.conf["data_dir"]), "lost-writes").iterdir()
    with c.connect(30) as client:
        client.send_raw(path.read_bytes())
        assert [client.reply() for _ in range(5)] == [1, 2, 3, 4, 5]
        assert client.call("GET", "n") == b"5"


def test_a_flipped_bit_in_the_leaders_log_never_reaches_a_follower(stage):
    leader, _, follower = leader_first(stage.cluster)
    with fault(stage, "kill-node", follower):
        assert (leader.call("SET", "balance", 1000000), leader.call("INCR", "n")) == (b"OK", 1)
        segment = damage.log_files(leader, "entries-*")[-1]
        damage.flip_bit(segment, segment.read_bytes().index(b"1000000"))
    assert_whole(stage)
    assert stored(follower, "GET", "balance") == b"1000000" and "is damaged" in leader.log()


@pytest.mark.parametrize("name", ["terms", "ballot", "identity"])
def test_a_node_heals_a_file_that_a_power_failure_has_zeroed(stage, name):
    leader, other, _ = leader_first(stage.cluster)
    kill(leader)
    damage.note_power_failure(leader)
    (path,) = damage.log_files(leader, name)
    path.write_bytes(bytes(path.stat().st_size))
    assert other.call("SET", "k1", "new") == b"OK"
    start(leader)
    assert_whole(stage)
    assert not total(stage.cluster, "log_full_syncs")


@pytest.mark.parametrize("logs_are_cut", [False, True], ids=["the leader has its log", "no log has them"])
def test_replicas_that_are_missing_five_writes_after_a_power_failure_keep_their_keys_and_catch_up(stage, logs_are_cut):
    leader, *others = nodes = leader_first(stage.cluster)
    cut = [path for node in others for path in damage.append_only_files(node)]
    cut += [path for node in (nodes if logs_are_cut else others) for path in damage.log_files(node, "entries-*")]
    sizes = {path: path.stat().st_size for path in cut}
    assert [leader.call("INCR", "n") for _ in range(5)] == [1, 2, 3, 4, 5]
    kill(*nodes)
    for path, size_bytes in sizes.items():
        os.truncate(path, size_bytes)
    for node in nodes:
        damage.note_power_failure(node)
    start(*nodes)
    assert_whole(stage)
    assert [stored(node, "GET", "n") for node in nodes] == [b"5"] * 3
    assert logs_are_cut or not total(stage.cluster, "log_synced_keys")
    for node in others:  # only the counter, which the leader did not have before
        assert not re.search(rb"cmdstat_(flush|unlink:calls=\d\d)", stored(node, "INFO", "commandstats"))


def test_recover_declares_machines_lost_and_their_replacements_join(stage):
    survivor, *lost = leader_first(stage.cluster)
    kill(*lost)
    wait_stuck(survivor, lost)
    assert "gives up the writes that only those nodes have" in recover(survivor)
    assert "gives up" not in recover(survivor, "--lost", ",".join(node.host for node in lost))
    survivor.restart()
    wait_role(survivor, "leader")
    wait_for(lambda: "leave no majority; start empty nodes" in recover(survivor), 30, poll_s=0.2)
    for node in lost:
        damage.lose_disk(node)
        start(node)
        wait_role(node, "follower")
        assert node.call("SET", "k1", node.host) == b"OK"
    assert_whole(stage)
    wait_for(lambda: recover(survivor) == "no shard is stuck\n", 30, poll_s=0.2)


def test_health_reports_lost_writes_until_the_operator_accepts_that(stage):
    *others, stale = leader_first(stage.cluster)
    kill(stale)
    assert others[0].call("SET", "lost", "in a damaged entry") == b"OK"
    assert [others[0].call("INCR", "n") for _ in range(3)] == [1, 2, 3]
    kill(*others)
    for node in others:
        damage.lose_datastore(node)
        segment = damage.log_files(node, "entries-*")[-1]  # an intact log would supply the writes
        damage.flip_bit(segment, segment.read_bytes().index(b"in a damaged entry"))
    start(stale, *others)
    assert_whole(stage)
    assert stored(stale, "GET", "lost") is None
    health = "health", "--conf", str(stale.conf_path)
    assert "without some committed writes" in stale.command(*health).stdout
    recover(others[0], "--accept-loss")
    assert stale.command(*health, "--wait", "60", timeout_s=90).returncode == 0


def test_a_node_whose_disk_was_rolled_back_does_not_outvote_the_replica_that_has_all(stage):
    a, b, c = leader_first(stage.cluster)
    kill(c)
    sizes = {path: path.stat().st_size for path in (*damage.append_only_files(b), *damage.log_files(b, "entries-*"))}
    assert a.call("INCR", "n") == 1
    kill(a, b)
    for path, size_bytes in sizes.items():
        os.truncate(path, size_bytes)
    recover(b, "--restored")
    start(b, c)
    wait_stuck(c, [a])
    start(a)
    assert_whole(stage)
    with at_level(c, "DC_QUORUM") as client:
        assert client.call("GET", "n") == b"1"


def test_a_datastore_that_returns_to_a_snapshot_from_before_a_topology_change_syncs(nodes):
    members = moves.started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}}, datastore_persistence="aof_everysec")
    first, _, victim = members
    values = moves.fill(first, 300)
    moves.wait_equal_racks(members)
    victim.stop()
    damage.keep_copy(victim)
    start(victim)
    added = moves.start_waiting(nodes, first, [("dc1", "r3")])
    moves.change(first, add=added)
    moves.wait_equal_racks([*members, *added])
    for key in values:
        assert first.call("SET", key, "newer") == b"OK"
    victim.stop()
    damage.restore_copy(victim, "datastore")
    start(victim)
    wait_role(victim, "follower")
    assert counters_of(victim)["log_full_syncs"]
    moves.wait_equal_racks([*members, *added])
    assert {victim.call("GET", key) for key in values} == {b"newer"}
    wait_for(lambda: victim.call("DBSIZE") == len(values), 30, "the old keys and the old position to be deleted")


@pytest.mark.parametrize("at", [20, 4236], ids=["version", "size"])
def test_a_running_node_whose_engine_a_power_failure_has_damaged_can_be_declared_lost(at):
    with log_stage(datastore_engine="lmdb", **DURABLE | {"datastore_persistence": None}, **PATIENT) as stage:
        first, second, victim = nodes = stage.cluster.nodes
        assert first.call("INCR", "n") == 1
        kill(*nodes)
        for node in nodes:
            damage.note_power_failure(node)
        damage.flip_bit(damage.data_dir(victim) / "datastore/lmdb/data.mdb", at)
        victim.start(wait=False)
        start(first, second)
        wait_for(lambda: "a running replica cannot write to its datastore" in recover(first), 60, poll_s=0.5)
        recover(first, "--lost", victim.host)
        wait_role(victim, "follower")
        assert stored(victim, "GET", "n") == b"1"
