"""A managed datastore's files, and the node's own small files, are torn or damaged. The log's files are not."""

import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import hiredis
import pytest

from dynomite_mp.disk import journal
from dynomite_mp.protocol.redis.requests import request
from tests.kit import damage as harms
from tests.kit.cluster import LAYOUTS, Cluster, counters_of, running_cluster
from tests.kit.load.disk_store import checkpoint
from tests.kit.nodes import Node, Nodes, wait_for
from tests.kit.rdb_values import servers

HALF_A_TRANSFER = request("MULTI") + request("DECRBY", "a", 100) + request("INCRBY", "b", 100)[:-9]
ENGINE_HARMS: dict[str, Callable[[Path], object]] = {
    "flipped bit": lambda path: path.write_bytes(path.read_bytes().replace(b"amount=1", b"amount=9")),
    "missing": Path.unlink,
}


def data_dir(node: Node) -> Path:
    return Path(str(node.conf["data_dir"]))


def file_of(node: Node, pattern: str) -> Path:
    return max((data_dir(node) / "datastore").glob(pattern))


def kept(node: Node) -> list[Path]:
    return sorted((data_dir(node) / "damaged").glob("*"))


def append(path: Path, more: bytes) -> None:
    with path.open("ab") as file:
        file.write(more)


def change(path: Path, old: bytes, new: bytes) -> None:
    before, found, after = path.read_bytes().rpartition(old)
    assert found
    path.write_bytes(before + new + after)


def crash_datastore(node: Node, harm: Callable[[], object] = lambda: None) -> None:
    pid = node.pid_of("datastore")
    os.kill(pid, signal.SIGSTOP)
    harm()
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: node.pid_of("datastore") != pid and node.states() == {"running"}, 30, "a new datastore")
    wait_for(lambda: node.call("EXISTS", "no such key") == 0, 30, "the node to use it")


def store_amount(node: Node) -> None:
    """Write a key, and wait until only the engine has it."""
    assert node.call("SET", "amount", "amount=1000000") == b"OK"
    wait_for(lambda: stored_amount(node), 30, "the key")
    with node.store() as store:
        checkpoint(store)


def stored_amount(node: Node) -> object:
    with node.store() as store:
        return store.call("GET", "amount")


def transfer(node: Node) -> None:
    with node.connect(30) as client:
        for words in (("MULTI",), ("DECRBY", "a", 100), ("INCRBY", "b", 100)):
            client.call(*words)
        assert isinstance(client.call("EXEC"), list)


@pytest.mark.parametrize("server", servers(), ids=lambda path: Path(path).name)
def test_a_torn_transaction_never_runs_and_damage_drops_no_data_of_a_lone_node(
    nodes: Nodes, server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "valkey-server").symlink_to(server)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    node = nodes.start()
    node.call("MSET", "a", 1000, "b", 0)
    path = file_of(node, "**/*.aof")
    for number, tail in enumerate((HALF_A_TRANSFER, HALF_A_TRANSFER + bytes(4096)), 1):
        crash_datastore(node, lambda tail=tail: append(path, tail))
        transfer(node)
        crash_datastore(node)
        assert node.call("MGET", "a", "b") == [b"%d" % (1000 - 100 * number), b"%d" % (100 * number)]
        assert kept(node)[-1].read_bytes() == tail
    node.stop()
    change(path, b"$6\r\nDECRBY", b"%6\r\nDECRBY")
    damaged = path.read_bytes()
    assert node.start(wait=False).wait() == 4 and path.read_bytes() == damaged
    os.truncate(path, int(node.log().rpartition("truncate -s ")[2].split()[0]))  # as the error advises
    assert node.start().call("MGET", "a", "b") == [b"900", b"100"]


def test_a_lone_disk_store_gives_up_a_zeroed_tail_of_its_journal_and_nothing_else(nodes: Nodes) -> None:
    node = nodes.start(datastore_engine="lmdb")
    node.call("SET", "a", "first")
    crash_datastore(node, lambda: append(file_of(node, "journal.*"), bytes(4096)))
    assert node.call("GET", "a") == b"first" and kept(node)[-1].read_bytes() == bytes(4096)
    node.stop()
    path = file_of(node, "journal.*")
    path.write_bytes(damaged := path.read_bytes().replace(b"identity", b"Identity", 1))
    assert node.start(wait=False).wait() == 4 and path.read_bytes() == damaged
    assert "no other node has its keys" in node.log()


@pytest.mark.parametrize("harm", ENGINE_HARMS)
def test_a_lone_disk_store_refuses_a_damaged_engine_and_moves_nothing(nodes: Nodes, harm: str) -> None:
    node = nodes.start(datastore_engine="lmdb")
    store_amount(node)
    node.stop()
    ENGINE_HARMS[harm](file_of(node, "lmdb/data.mdb"))
    node.start(wait=False)
    if harm == "flipped bit":  # only a read finds it, and the node's own first reads may come before it is ready

        def is_refused() -> bool:
            if node.process.poll() is not None:
                return node.wait() == 4
            assert isinstance(node.call("GET", "amount"), hiredis.ReplyError)
            return "is damaged" in (data_dir(node) / "datastore.log").read_text()

        wait_for(is_refused, 60)
    else:
        assert node.wait() == 4
    wait_for(lambda: "no other node has its keys" in (data_dir(node) / "datastore.log").read_text(), 30, "the reason")
    assert not kept(node) and file_of(node, "journal.*")


def test_a_lone_disk_store_refuses_an_engine_that_is_older_than_its_journal(nodes: Nodes) -> None:
    node = nodes.start(datastore_engine="lmdb")
    node.stop()
    older = (path := file_of(node, "lmdb/data.mdb")).read_bytes()
    store_amount(node.start())
    node.stop()
    path.write_bytes(older)
    assert node.start(wait=False).wait() == 4 and not kept(node)
    assert "older than their journal" in node.log()


def allow_dropping(node: Node) -> None:
    node.conf["datastore_drop_damaged_keys"] = True
    node.write_conf()


def test_a_lone_disk_store_drops_only_its_damaged_keys_when_told_to(nodes: Nodes) -> None:
    node = nodes.start(datastore_engine="lmdb")
    fields = [word for number in range(500) for word in (f"field{number}", "x" * 20)]
    node.call("HSET", "whole", *fields)
    node.call("HSET", "broken", *fields, "last", "amount=1")
    store_amount(node)
    node.call("SET", "only in the journal", 1)
    node.stop()
    ENGINE_HARMS["flipped bit"](file_of(node, "lmdb/data.mdb"))
    allow_dropping(node)
    node.start().call("GET", "amount")
    wait_for(lambda: node.call("EXISTS", "amount", "broken") == 0, 60, "the keys to be dropped")
    assert node.call("DBSIZE") == 2 and len(node.call("HVALS", "whole")) == 500
    said = (data_dir(node) / "datastore.log").read_text()
    assert "key b'amount'" in said and "key b'broken'" in said


def test_the_only_whole_replica_keeps_a_damaged_engine_and_syncs_the_other_keys() -> None:
    conf = {"datastore_engine": "lmdb", "datastore_persistence": None, "write_consistency": "DC_QUORUM"}
    with running_cluster(LAYOUTS["1x3"], timeout=30_000, peer_silence_ms=5000, **conf) as own:
        own.wait_leading()
        survivor, *others = own.nodes
        survivor.call("MSET", "a", 1, "b", 2)
        store_amount(survivor)
        for _ in range(50):  # the log must not reach back to the first write
            survivor.call("SET", "filler", bytes(500_000))
        wait_for(lambda: not harms.log_files(survivor, f"entries-{1:020d}"), 60, "the log to be trimmed")
        for node in (*others, survivor):
            node.stop()
        ENGINE_HARMS["flipped bit"](file_of(survivor, "lmdb/data.mdb"))
        for node in others:
            harms.lose_disk(node)
        for node in others:
            node.start(timeout_s=60)
        survivor.start(wait=False)  # its datastore stops at the damaged key, perhaps before the node is ready
        survivor.logged("no other replica is known to be whole", 60)
        allow_dropping(survivor)
        survivor.signal(signal.SIGHUP)
        wait_for(lambda: stored_amount(survivor) is None, 60, "the key to be dropped")
        own.wait_leading()
        own.wait_equal()
        assert others[0].call("MGET", "a", "b", "amount") == [b"1", b"2", None] and not kept(survivor)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    def one_on_disk(nodes: list[Node]) -> None:
        nodes[2].conf["datastore_engine"] = "lmdb"

    conf = {"datastore_persistence": "aof_everysec", "write_consistency": "DC_QUORUM", "timeout": 30_000}
    with running_cluster(LAYOUTS["1x3"], prepare=one_on_disk, peer_silence_ms=5000, **conf) as running:
        running.wait_leading()
        yield running


def with_transfers(cluster: Cluster, between: Callable[[], object]) -> None:
    cluster.nodes[0].call("MSET", "a", 1000, "b", 0)
    transfer(cluster.nodes[0])
    cluster.wait_equal()
    between()
    transfer(cluster.nodes[0])
    cluster.wait_equal()
    cluster.wait_leading()
    assert cluster.nodes[0].call("MGET", "a", "b") == [b"800", b"200"]


HARMS: dict[str, Callable[[Node], object]] = {
    "torn tail": lambda node: append(file_of(node, "*/*.incr.aof"), HALF_A_TRANSFER),
    "zeroed tail": lambda node: append(file_of(node, "*/*.incr.aof"), bytes(4096)),
    "middle": lambda node: change(file_of(node, "*/*.incr.aof"), b"$6\r\nDECRBY", b"%6\r\nDECRBY"),
    "name of a command": lambda node: change(file_of(node, "*/*.incr.aof"), b"DECRBY", b"DECRBX"),
    "base": lambda node: change(file_of(node, "*/*.rdb"), b"ctime", b"ctimf"),
    "manifest": lambda node: file_of(node, "*/*.manifest").write_bytes(bytes(88)),
    "repeated lines": lambda node: append(path := file_of(node, "*/*.manifest"), path.read_bytes()),
}


@pytest.mark.parametrize("harm", HARMS)
def test_a_replica_heals_its_append_only_files(cluster: Cluster, harm: str) -> None:
    node = cluster.nodes[1]
    before = kept(node)
    with_transfers(cluster, lambda: crash_datastore(node, lambda: HARMS[harm](node)))
    assert len(kept(node)) == len(before) + 1


def test_a_replica_heals_its_journal(cluster: Cluster) -> None:
    node = cluster.nodes[2]

    def harm() -> None:
        for number in journal.segments_in(directory := data_dir(node) / "datastore"):
            content = bytearray((path := journal.segment_path(directory, number)).read_bytes())
            content[len(content) // 2] ^= 1
            path.write_bytes(content)

    with_transfers(cluster, lambda: crash_datastore(node, harm))
    assert kept(node)


@pytest.mark.parametrize("harm", ["flipped bit", "cut"])
def test_a_replica_moves_a_damaged_engine_away_and_syncs(cluster: Cluster, harm: str) -> None:
    node, before = cluster.nodes[2], set(kept(cluster.nodes[2]))
    damage = ENGINE_HARMS.get(harm, lambda path: os.truncate(path, 8192))
    cluster.wait_leading()
    store_amount(node)
    node.stop()
    damage(file_of(node, "lmdb/data.mdb"))
    damaged = file_of(node, "lmdb/data.mdb").read_bytes()
    node.start()
    assert wait_for(lambda: stored_amount(node), 60, "the key") == b"amount=1000000"
    cluster.wait_leading()
    cluster.wait_equal()
    (moved,) = (path / "data.mdb" for path in set(kept(node)) - before if path.is_dir())
    assert b"amount=9" in moved.read_bytes() if harm == "flipped bit" else moved.read_bytes() == damaged


def test_a_node_heals_its_own_files_and_needs_no_full_sync(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    names = ("replication", "cluster-map.json", "node.json", "datastore/written-by.json")

    def harm() -> None:
        wait_for((data_dir(node) / "cluster-map.json").exists, 30, "the pinned nodes")
        node.stop()
        for name in names[:-1]:
            (data_dir(node) / name).write_bytes(bytes(20))
        change(data_dir(node) / names[-1], b'"version": "', b'"version": "9')
        node.start()

    with_transfers(cluster, harm)
    assert all(any(path.name.endswith(Path(name).name) for path in kept(node)) for name in names)
    assert (data_dir(node) / "replication").read_text() == "log\n" and not counters_of(node)["log_full_syncs"]


def test_files_that_every_server_refuses_stay_until_the_cause_is_corrected() -> None:
    """An unknown command stands for a module that no node has loaded."""
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, datastore_persistence="aof_everysec") as cluster:
        cluster.wait_leading()
        first = cluster.nodes[0]
        assert first.call("SET", "amount", "amount=1") == b"OK"
        wait_for(lambda: all(map(stored_amount, cluster.nodes)), 30, "both replicas")
        for node in cluster.nodes:
            node.stop()
            append(file_of(node, "**/*.incr.aof"), request("demo.set", "key", 1))
        for node in cluster.nodes:
            node.start(wait=False)
        wait_for(lambda: all(node.log().count("`loadmodule` line") > 1 for node in cluster.nodes), 60, "the refusals")
        for node in cluster.nodes:
            node.stop()
            assert not kept(node)
            change(file_of(node, "**/*.incr.aof"), request("demo.set", "key", 1), b"")
        cluster.start()
        wait_for(lambda: first.call("GET", "amount") == b"amount=1", 30, "the key")
