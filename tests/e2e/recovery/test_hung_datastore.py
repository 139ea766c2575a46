"""A datastore that hangs is named by `status` and `health`. One that is stuck in a script may be restarted."""

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import hiredis
import psutil
import pytest

from dynomite_mp.workers.admin.datastore_pulse import STUCK_TIMEOUTS
from tests.kit.cluster import LAYOUTS, Cluster, counters_of, many, rest, running_cluster
from tests.kit.nodes import Node, Nodes, wait_for

ENDLESS = "redis.call('set', KEYS[1], 'half') while true do end"
LIBRARY = "#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Each test has its own, because a node counts its datastore as stuck in a script until the next ping."""

    def one_on_disk(nodes: list[Node]) -> None:
        nodes[2].conf["datastore_engine"] = "lmdb"

    conf = {"datastore_persistence": "aof_everysec", "timeout": 1000}
    with running_cluster(LAYOUTS["1x3"], prepare=one_on_disk, **conf) as running:
        yield running


def has_problem(node: Node, text: str) -> bool:
    return any(text in problem for problem in node.status()["problems"])


def get_stuck(node: Node) -> None:
    with node.store() as store:
        assert store.call("CONFIG", "SET", "lua-time-limit", 100) == b"OK"
        store.send("EVAL", ENDLESS, 1, "k")
        wait_for(lambda: has_problem(node, "the datastore has been stuck in a script"), 30, "the warning")


def test_status_and_health_name_a_datastore_that_hangs(cluster: Cluster) -> None:
    cluster.wait_leading()
    node, other = cluster.nodes[:2]
    os.kill(pid := node.pid_of("datastore"), signal.SIGSTOP)
    try:
        wait_for(lambda: has_problem(node, "the datastore has not answered"), 30, "the warning")
        status = node.command("status", "--conf", str(node.conf_path))
        health = other.command("health", "--conf", str(other.conf_path))
    finally:
        os.kill(pid, signal.SIGCONT)
    assert status.returncode == 8 and "the datastore has not answered" in status.stdout
    assert health.returncode and f"{node.conf['dyn_listen']}: the datastore does not answer" in health.stdout
    wait_for(lambda: not has_problem(node, "datastore"), 30, "the end of the warning")


def test_a_node_with_a_hung_datastore_answers_commands_without_keys(cluster: Cluster) -> None:
    """Clients send them when they connect. The first one goes out before the node has noticed the fault."""
    cluster.wait_leading()
    node = next(one for one in cluster.nodes[:2] if one is not cluster.leader_of(b"k"))
    os.kill(pid := node.pid_of("datastore"), signal.SIGSTOP)
    try:
        with node.connect(30) as client:
            assert b"role:" in client.call("INFO")
            assert int(client.call("TIME")[0]) > 0
            assert client.call("CONFIG", "GET", "port")[0] == b"port"
            assert client.call("EVALSHA", client.call("SCRIPT", "LOAD", "return 7"), 1, "k") == 7
            assert client.call("FUNCTION", "LOAD", LIBRARY) == b"lib"
            assert client.call("FCALL", "f", 1, "k") == 1
            assert client.call("SLOWLOG", "LEN") >= 0
            assert client.call("HELLO", 3)[b"proto"] == 3
            assert list(client.call("CONFIG", "GET", "port")) == [b"port"]
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for(lambda: not has_problem(node, "datastore"), 30, "the end of the warning")
    with node.store() as store:
        wait_for(lambda: store.call("FUNCTION", "LIST"), 30, "the library at the datastore that hung")


def test_keys_are_listed_at_another_replica_although_the_hung_one_misses_no_write(cluster: Cluster) -> None:
    cluster.wait_leading()
    node = next(one for one in cluster.nodes[:2] if one is not cluster.leader_of(b"k"))
    wait_for(lambda: node.call("SET", "k", 1) == b"OK", 30, "a write")
    cluster.wait_equal()
    os.kill(pid := node.pid_of("datastore"), signal.SIGSTOP)
    try:
        with node.connect(30) as client:  # the first request comes before the node has noticed the fault
            assert [client.call(*words) for words in (("DBSIZE",), ("KEYS", "*"), ("RANDOMKEY",))] == [1, [b"k"], b"k"]
            assert client.call("SCAN", 0, "COUNT", 1000)[1] == [b"k"]
        wait_for(lambda: counters_of(node)["catching_up"], 30, "the replica to stop serving reads")
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for(lambda: not counters_of(node)["catching_up"], 30, "the replica to serve reads again")


def has_library(node: Node) -> bool:
    with node.store() as store:
        return bool(store.call("FUNCTION", "LIST"))


def test_libraries_that_a_datastore_restores_after_the_timeout_reach_all_replicas(cluster: Cluster) -> None:
    cluster.wait_leading()
    node = next(one for one in cluster.nodes[:2] if one is not cluster.leader_of(b"k"))
    with node.connect(30) as client, node.store() as store:
        steps = ("FUNCTION", "LOAD", LIBRARY), ("FUNCTION", "DUMP"), ("FUNCTION", "FLUSH")
        payload = many(store, [("MULTI",), *steps, ("EXEC",)])[-1][1]
        os.kill(pid := node.pid_of("datastore"), signal.SIGSTOP)
        try:
            assert isinstance(client.call("FUNCTION", "RESTORE", payload), hiredis.ReplyError)
        finally:
            os.kill(pid, signal.SIGCONT)
        wait_for(lambda: client.call("FUNCTION", "RESTORE", payload, "REPLACE") == b"OK", 30, "the retry")
    wait_for(lambda: all(map(has_library, cluster.nodes[:2])), 30, "the library at another datastore")


def test_a_library_that_is_loaded_at_a_leader_with_a_slow_datastore_reaches_all_replicas() -> None:
    with running_cluster(LAYOUTS["1x3"], timeout=30_000) as cluster:
        cluster.wait_leading()
        leader = cluster.leader_of(b"k")
        with leader.connect(30) as client, leader.store() as store:
            assert store.call("CLIENT", "PAUSE", 1000) == b"OK"  # twice `peer_silence_ms`
            assert client.call("FUNCTION", "LOAD", LIBRARY) == b"lib"
        wait_for(lambda: all(map(has_library, cluster.nodes)), 30, "the library at every datastore")


@pytest.mark.parametrize("at", [0, 2], ids=["in memory", "on disk"])
def test_a_replica_that_is_stuck_in_a_script_is_restarted(cluster: Cluster, at: int) -> None:
    cluster.wait_leading()
    node = cluster.nodes[at]
    wait_for(lambda: node.call("SET", "k", "whole") == b"OK", 30, "a write")
    cluster.wait_equal()
    pid = node.pid_of("datastore")
    get_stuck(node)
    wait_for(lambda: node.pid_of("datastore") != pid and node.states() == {"running"}, 60, "a new datastore")
    cluster.wait_equal()
    with node.store() as store:
        assert store.call("GET", "k") == b"whole"


def test_a_stuck_datastore_is_not_restarted_while_that_of_the_leader_hangs(cluster: Cluster) -> None:
    cluster.wait_leading()
    wait_for(lambda: cluster.nodes[0].call("SET", "k", "whole") == b"OK", 30, "a write")
    cluster.wait_equal()
    leader = cluster.leader_of(b"k")
    followers = {node.pid_of("datastore"): node for node in cluster.nodes if node is not leader}
    for node in followers.values():
        with node.store() as store:
            assert store.call("CONFIG", "SET", "lua-time-limit", 100) == b"OK"
            store.send("EVAL_RO", "while true do end", 0)
    os.kill(pid := leader.pid_of("datastore"), signal.SIGSTOP)
    try:
        wait_for(lambda: any("a stuck script was ended" in node.log() for node in followers.values()), 30, "a kill")
        assert any(map(psutil.pid_exists, followers))
    finally:
        os.kill(pid, signal.SIGCONT)


def test_a_shard_recovers_from_an_endless_read_at_every_replica(cluster: Cluster) -> None:
    cluster.wait_leading()
    wait_for(lambda: cluster.nodes[0].call("SET", "k", "whole") == b"OK", 30, "a write")
    cluster.wait_equal()
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            store = stack.enter_context(node.store())
            assert store.call("CONFIG", "SET", "lua-time-limit", 100) == b"OK"
            store.send("EVAL_RO", "while true do end", 0)
        wait_for(lambda: any("a stuck script was ended" in node.log() for node in cluster.nodes), 60, "a kill")
        wait_for(lambda: cluster.nodes[0].call("APPEND", "k", "") == 5, 60, "a write")


@pytest.mark.parametrize("has_datastore", [True, False], ids=["at its own replica", "at a peer"])
def test_an_endless_read_hangs_only_one_datastore(cluster: Cluster, has_datastore: bool) -> None:
    def kill_script(node: Node) -> bool:
        with node.store() as store:
            return store.call("SCRIPT", "KILL") == b"OK"

    cluster.wait_leading()
    asked = next(node for node in cluster.nodes[:2] if node is not cluster.leader_of(b"k"))
    for node in cluster.nodes:
        with node.store() as store:
            assert store.call("CONFIG", "SET", "lua-time-limit", 100) == b"OK"
    if not has_datastore:
        os.kill(pid := asked.pid_of("datastore"), signal.SIGSTOP)
    try:
        if not has_datastore:
            wait_for(lambda: has_problem(asked, "the datastore has not answered"), 30, "the warning")
        with asked.connect(30) as client:
            assert client.call("dyno_config:conn_consistency", "DC_ONE") == b"OK"
            assert isinstance(client.call("EVAL_RO", "while true do end", 1, "k"), hiredis.ReplyError)
    finally:
        if not has_datastore:
            os.kill(pid, signal.SIGCONT)
    assert sum(map(kill_script, cluster.nodes)) == 1
    wait_for(lambda: not any(has_problem(node, "datastore") for node in cluster.nodes), 30, "the end of the warning")


def test_a_shard_recovers_from_an_endless_write_at_every_replica(cluster: Cluster) -> None:
    cluster.wait_leading()
    wait_for(lambda: cluster.nodes[0].call("SET", "k", "whole") == b"OK", 30, "a write")
    cluster.wait_equal()
    pids = [node.pid_of("datastore") for node in cluster.nodes]
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            store = stack.enter_context(node.store())
            assert store.call("CONFIG", "SET", "lua-time-limit", 100) == b"OK"
            store.send("EVAL", ENDLESS, 1, "k")
        wait_for(lambda: not any(map(psutil.pid_exists, pids)), 60, "the restarts")
        wait_for(lambda: cluster.nodes[0].call("APPEND", "k", "") == 5, 60, "a write")


def test_a_leader_that_steps_down_passes_on_no_endless_script() -> None:
    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=1500) as running:
        running.wait_leading()
        leader = running.leader_of(b"k")
        others = [node for node in running.nodes if node is not leader]
        with others[0].connect(30) as client, leader.store() as store:
            assert store.call("CONFIG", "SET", "lua-time-limit", 10) == b"OK"
            client.send("EVAL", ENDLESS, 1, "k")
            wait_for(lambda: store.call("PING") != b"PONG", 30, "the script")
            rest(leader, "/state/standby")
            assert "outcome unknown" in str(client.reply())
        for node in others:
            with node.store() as store:
                assert store.call("PING") == b"PONG"
        os.kill(leader.pid_of("datastore"), signal.SIGKILL)


def test_the_only_copy_is_not_restarted(nodes: Nodes) -> None:
    node = nodes.start(timeout=250, datastore_persistence="none")
    pid = node.pid_of("datastore")
    get_stuck(node)
    wait_for(
        lambda: counters_of(node)["datastore_unresponsive_seconds"] > STUCK_TIMEOUTS / 4 + 1, 30, "the time to pass"
    )
    assert node.pid_of("datastore") == pid


def test_a_read_only_script_without_keys_hangs_only_one_datastore() -> None:
    with running_cluster(LAYOUTS["1x3"], replication="log", timeout=3000, peer_silence_ms=1500) as running:
        running.wait_leading()
        leader = running.leader_of(b"k")
        others = [node for node in running.nodes if node is not leader]
        with others[0].connect(30) as client:
            assert "outcome unknown" in str(client.call("EVAL_RO", "while true do end", 0))
        for node in others:
            with node.store() as store:
                assert store.call("PING") == b"PONG"


@pytest.mark.parametrize(("command", "level"), [("EVAL", "DC_QUORUM"), ("EVAL_RO", "DC_ONE")])
def test_a_datastore_is_restarted_if_its_script_prevents_the_reply_busy(command: str, level: str) -> None:
    with running_cluster(LAYOUTS["1x3"], replication="log", timeout=2000, peer_silence_ms=1000) as running:
        running.wait_leading()
        pids = {node.pid_of("datastore") for node in running.nodes}
        with running.leader_of(b"k").connect(30) as client:
            assert client.call("dyno_config:conn_consistency", level) == b"OK"
            reply = client.call(command, "return string.find(('a'):rep(3000), '.*.*.*.*b')", 1, "k")
            assert isinstance(reply, hiredis.ReplyError)
        wait_for(lambda: sum(map(psutil.pid_exists, pids)) == 2, 40, "the end of one datastore")
        running.wait_leading()


def test_status_names_a_datastore_that_holds_back_only_writes(cluster: Cluster) -> None:
    cluster.wait_leading()
    node, other = cluster.nodes[:2]
    with node.store() as store, other.connect(30) as client:
        assert store.call("CLIENT", "PAUSE", 60_000, "WRITE") == b"OK"
        client.call("INCR", "n")
        wait_for(lambda: has_problem(node, "the datastore has not finished"), 30, "the warning")
        assert node.command("status", "--conf", str(node.conf_path)).returncode == 8
        assert store.call("CLIENT", "UNPAUSE") == b"OK"
    wait_for(lambda: not has_problem(node, "datastore"), 30, "the end of the warning")


@pytest.mark.parametrize("place", [0, 2], ids=["valkey", "lmdb"])
def test_a_datastore_whose_directory_is_deleted_restarts_and_syncs(cluster: Cluster, place: int) -> None:
    cluster.wait_leading()
    node = cluster.nodes[place]
    with node.connect(30) as client:
        wait_for(lambda: isinstance(client.call("INCR", "n"), int), 30)
    cluster.wait_equal()
    os.kill(pid := node.pid_of("datastore"), signal.SIGSTOP)
    shutil.rmtree(Path(node.conf["data_dir"], "datastore"))
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: counters_of(node)["log_full_syncs"], 60, "the sync")
    cluster.wait_equal()
