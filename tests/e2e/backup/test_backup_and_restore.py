"""A cluster is backed up, restored into other topologies and engines, and exported."""

import http.client
import json
import os
import re
import shutil
import signal
from unittest import mock

import pytest

from dynomite_mp.backup.cluster import Cluster
from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.progress import now_ms, time_text
from dynomite_mp.backup.rdb_file import file_pieces, read_batches
from dynomite_mp.backup.replica import Replica
from dynomite_mp.backup.target import RedisTarget
from dynomite_mp.cli.transfer_options import access_of
from dynomite_mp.datastore import managed
from tests.kit import rdb_values as kit
from tests.kit.cluster import rest, running_cluster
from tests.kit.load.disk_store import giving_datastore
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import STATS_PORT, wait_for
from tests.kit.transfers import Command, at, fails, succeeds, tool, wait_sources

DATABASES = (0, 1, 15)
POSITION = b"\xffdyno:log:0"


def content(node, *login):
    with node.connect(30) as link:
        kit.run(link, [("AUTH", *login)] if login else [])
        return kit.content_of(link, DATABASES)


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Racks whose tokens differ, their content, and a location with the backup `first`."""
    location = tmp_path_factory.mktemp("backups")
    with running_cluster(
        {"dc1": {"r1": "oo", "r2": "o"}}, read_consistency="DC_QUORUM", write_consistency="DC_QUORUM"
    ) as cluster:
        first = cluster.nodes[0]
        with first.connect(30) as link:
            kit.run(link, [("SET", f"plain:{number}", number) for number in range(300)])
            for database in DATABASES:
                kit.run(link, [("SELECT", database), *kit.usual_commands()])
            kit.run(link, [("FUNCTION", "LOAD", kit.LIBRARY)])
        expected = content(first)
        wait_sources(cluster.nodes)
        with first.store() as store:  # neither may reach a backup
            strays = POSITION, cluster.key_of(cluster.nodes[1], "not owned")
            kit.run(store, [("SET", key, 1) for key in strays])
            assert succeeds("backup", "create", location, "--name", "first", *at(first))["keys"] == len(expected)
            kit.run(store, [("DEL", *strays)])
        yield cluster, expected, location


@pytest.fixture(scope="module")
def target():
    with running_cluster({"dc1": {"r1": "o"}}) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def empty(target):
    assert target.call("FLUSHALL") == b"OK"
    return target


def test_a_backup_is_listed_verified_and_in_the_metrics(source):
    cluster, expected, location = source
    (row,) = succeeds("backup", "list", location)["backups"]
    assert (row["name"], row["state"], row["keys"], len(row["sources"])) == ("first", "complete", len(expected), 2)
    succeeds("backup", "verify", location, "--deep")
    for node in cluster.nodes:
        assert float(re.search(r"^dynomite_mp_last_backup_age_seconds (\S+)", rest(node, "/metrics"), re.M)[1]) < 600


def test_a_restore_gives_the_same_values_expiries_and_functions(source, empty, work_dir):
    _, expected, location = source
    assert succeeds("restore", location, "--dry-run", *at(empty))["written"] == len(expected)
    assert not content(empty)
    result = succeeds("restore", location, "--verify", *at(empty))
    assert result["written"] == result["compared"] == len(expected)
    assert content(empty) == expected
    assert empty.call("FCALL", "answer", 0) == 42
    assert not list(work_dir.iterdir())
    empty.call("PERSIST", "hash"), empty.call("RPUSH", "list", "more"), empty.call("DEL", "text")
    assert tool("restore", location, "--verify-only", *at(empty))["different"] == 3


def test_the_counters_of_a_stream_on_disk_are_restored_and_verified(tmp_path):
    with giving_datastore("lmdb") as prepare, running_cluster({"dc1": {"r1": "o"}}, prepare=prepare) as cluster:
        (node,) = cluster.nodes
        with node.connect(30) as link:
            kit.run(link, [("XADD", "s", "MAXLEN", 5, f"{number}-1", "f", "v") for number in range(1, 8)])
            kit.run(link, [("XGROUP", "CREATE", "s", "g", "5-1", "ENTRIESREAD", 5)])
        succeeds("backup", "create", tmp_path / "backups", *at(node))
        assert node.call("DEL", "s") == 1
        assert succeeds("restore", tmp_path / "backups", "--verify", *at(node))["compared"] == 1
        stream, (group,) = node.call("XINFO", "STREAM", "s"), node.call("XINFO", "GROUPS", "s")
        assert (stream[stream.index(b"entries-added") + 1], group[group.index(b"lag") + 1]) == (7, 2)
        assert node.call("XGROUP", "SETID", "s", "g", "5-1") == b"OK"
        assert tool("restore", tmp_path / "backups", "--verify-only", *at(node))["different"] == 1
        assert node.call("XGROUP", "SETID", "s", "g", "5-1", "ENTRIESREAD", 5) == b"OK"
        assert node.call("XSETID", "s", "7-1", "ENTRIESADDED", 5) == b"OK"
        assert tool("restore", tmp_path / "backups", "--verify-only", *at(node))["different"] == 1


def test_keys_of_the_cluster_are_touched_only_when_that_is_asked_for(source, empty):
    _, expected, location = source
    empty.call("MSET", "own", 1, "plain:7", "changed")
    assert "already has keys" in fails("restore", location, *at(empty))
    assert succeeds("restore", location, "--database", 15, *at(empty))["written"] == sum(n == 15 for n, _ in expected)
    assert succeeds("restore", location, "--match", "plain:?", "--merge", *at(empty))["written"] == 10
    assert empty.call("MGET", "own", "plain:7", "plain:70") == [b"1", b"7", None]
    succeeds("restore", location, "--replace", *at(empty))
    assert content(empty) == expected


@pytest.mark.parametrize(
    ("name", "damage", "message"),
    [
        ("1-*", lambda data: data[:-1], "bytes instead of"),
        ("1-*", lambda data: data[:99] + bytes([data[99] ^ 1]) + data[100:], "wrong SHA-256"),
        ("manifest.json", lambda data: data[:-9], "damaged or is not a manifest"),
        ("manifest.json", lambda data: b'{"name": "of another tool"}', "damaged or is not a manifest"),
        ("manifest.json", lambda data: data.replace(b"4294967295", b"4294967294"), "do not cover all tokens"),
        ("manifest.json", lambda data: data.replace(b'"name": "0-', b'"name": "../0-'), "is invalid"),
        ("manifest.json", lambda data: data.replace(b'"format": 1', b'"format": 2'), "newer release"),
    ],
)
def test_a_damaged_backup_is_refused_before_anything_is_written(source, empty, tmp_path, name, damage, message):
    location = shutil.copytree(source[2], tmp_path / "copy")
    (path,) = location.glob(f"first/{name}")
    path.write_bytes(damage(path.read_bytes()))
    empty.call("SET", "own", 1)
    assert message in fails("restore", location, "--replace", *at(empty))
    assert empty.call("KEYS", "*") == [b"own"]
    fails("backup", "verify", location)


def test_a_killed_restore_resumes(source, empty):
    _, expected, location = source
    with Command("restore", location, "--rate", 150, *at(empty)) as restore:
        restore.wait_for("writing", lambda status: status["done"] > 100 and status["remaining_s"] is not None)
    for other in ("--restart", "--shift-expiry"):
        assert "already has keys" in fails("restore", location, "--dry-run", other, *at(empty))
    assert succeeds("restore", location, "--dry-run", *at(empty))["resumed"]
    result = succeeds("restore", location, *at(empty))
    assert result["resumed"] and result["written"] >= len(expected)
    assert content(empty) == expected


@pytest.mark.parametrize("how", ["--replace", "--merge"])
def test_a_resumed_restore_undoes_what_clients_have_changed(source, empty, monkeypatch, how):
    _, expected, location = source
    with monkeypatch.context() as patch:
        patch.setattr(RedisTarget, "load_libraries", mock.Mock(side_effect=[None, OSError(5, "Input/output error")]))
        fails("restore", location, how, *at(empty))
    keys = empty.call("KEYS", "*")
    assert [empty.call("SET", key, "changed") for key in keys] == [b"OK"] * len(keys)
    empty.call("SET", "extra", 1)
    result = succeeds("restore", location, how, *at(empty))
    assert result["resumed"] and any("keys of the cluster" in note for note in result["notes"])
    assert empty.call("DEL", "extra") == (how == "--merge")
    assert content(empty) == expected


def test_a_restore_does_not_resume_after_its_keys_were_flushed(source, empty, monkeypatch):
    _, expected, location = source
    with monkeypatch.context() as patch:
        patch.setattr(RedisTarget, "load_libraries", mock.Mock(side_effect=[None, OSError(5, "Input/output error")]))
        fails("restore", location, *at(empty))
    empty.call("FLUSHALL"), empty.call("SET", "own", 1)
    assert "already has keys" in fails("restore", location, *at(empty))
    assert not succeeds("restore", location, "--replace", *at(empty))["resumed"]
    assert content(empty) == expected


def interrupt_restore(location, node, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(RedisTarget, "load_libraries", mock.Mock(side_effect=[None, OSError(5, "Input/output error")]))
        fails("restore", location, *at(node))


def test_a_resumed_restore_writes_deleted_keys_again_and_keeps_added_ones(source, empty, monkeypatch):
    _, expected, location = source
    interrupt_restore(location, empty, monkeypatch)
    assert empty.call("DEL", *empty.call("KEYS", "plain:*")[::2]) == 150
    empty.call("SET", "extra", 1)
    assert succeeds("restore", location, *at(empty))["resumed"]
    assert empty.call("DEL", "extra") == 1
    assert content(empty) == expected


def test_a_restore_does_not_resume_in_another_cluster_at_the_same_addresses(source, empty, monkeypatch):
    def rename(name):
        empty.conf.pop("cluster_name", None)
        empty.conf |= {"cluster_name": name} if name else {}
        empty.write_conf()
        empty.signal(signal.SIGHUP)
        wait_for(lambda: json.loads(rest(empty, "/backup/node"))["cluster_name"] == name, 30, "the new name")

    interrupt_restore(source[2], empty, monkeypatch)
    try:
        rename("production")
        assert "already has keys" in fails("restore", source[2], *at(empty))
    finally:
        rename("")
    assert succeeds("restore", source[2], *at(empty))["resumed"]


def test_the_log_position_of_a_datastore_is_not_a_key_of_the_cluster(source, empty):
    _, expected, location = source
    with empty.store() as store:
        store.call("SET", POSITION, "own")
        assert succeeds("restore", location, *at(empty))["written"] == len(expected)
        succeeds("restore", location, "--replace", *at(empty))
        assert store.call("GET", POSITION) == b"own"


def test_expired_keys_are_left_out_unless_their_expiry_is_shifted(empty, tmp_path, monkeypatch):
    empty.call("SET", "session", 1, "EX", 1000), empty.call("SET", "user", 1)
    succeeds("backup", "create", tmp_path / "b", *at(empty))
    monkeypatch.setattr(Cluster, "now_ms", lambda _: now_ms() + 5_000_000)
    result = succeeds("restore", tmp_path / "b", "--replace", *at(empty))
    assert (result["written"], result["expired"]) == (1, 1)
    succeeds("restore", tmp_path / "b", "--replace", "--shift-expiry", *at(empty))
    assert 5500 < empty.call("TTL", "session") <= 6001 and empty.call("TTL", "user") == -1


def test_another_rack_is_read_when_a_source_fails(source, empty, tmp_path, monkeypatch):
    cluster, expected, _ = source
    whole = Replica.snapshot

    def snapshot(replica):
        data = b"".join(whole(replica))
        if f"{cluster.nodes[1].host}:" in replica.connection.name:
            yield data[: len(data) // 2]
            raise Unavailable("the connection was lost")
        yield data

    monkeypatch.setattr(Replica, "snapshot", snapshot)
    wait_sources(cluster.nodes)
    result = succeeds("backup", "create", tmp_path / "b", "--pause", *at(cluster.nodes[0]))
    assert result["sources"] == ["dc1/r1/0", "dc1/r2/0"] and "another rack" in result["notes"][0]
    assert len(list(tmp_path.glob("b/*/*"))) == 3
    assert succeeds("restore", tmp_path / "b", *at(empty))["written"] == len(expected)
    assert content(empty) == expected


@pytest.mark.parametrize("binary", kit.servers(), ids=lambda binary: managed.identify(binary).label)
def test_an_export_loads_in_redis_and_valkey(source, tmp_path, binary):
    cluster, expected, _ = source
    if managed.identify(binary).version < (7,):
        pytest.skip("an export needs Redis 7.0")
    succeeds("export", tmp_path / "dump.rdb", *at(cluster.nodes[0]))
    assert "exists already" in fails("export", source[2], tmp_path / "dump.rdb")
    with kit.server(binary, "--dir", str(tmp_path)) as store, kit.connect(store) as link:
        assert kit.content_of(link, DATABASES) == expected
        assert link.call("FCALL", "answer", 0) == 42


def test_a_disk_engine_with_a_password_is_restored_and_backed_up(source, nodes, empty, tmp_path):
    _, expected, location = source
    node = nodes.start(datastore_engine="lmdb", requirepass="secret", max_value_bytes=20_000)
    assert "NOAUTH" in fails("restore", location, *at(node))
    assert "403" in fails("backup", "create", tmp_path / "b", *at(node))
    succeeds("restore", location, "--verify", "--conf", node.conf_path)
    assert content(node, "secret") == expected
    assert "gives no snapshot" in fails("backup", "create", tmp_path / "b", "--follow", "--conf", node.conf_path)
    (tmp_path / "password").write_text("secret\n")
    succeeds("backup", "create", tmp_path / "b", "--password-file", tmp_path / "password", *at(node))
    assert '"snapshot"' in next(tmp_path.glob("b/*/manifest.json")).read_text()
    empty.call("FUNCTION", "FLUSH")
    succeeds("restore", tmp_path / "b", *at(empty))
    assert content(empty) == expected and empty.call("FCALL", "answer", 0) == 42


def test_the_datastore_connection_of_the_admin_port_only_reads(empty):
    empty.call("SET", "kept", 1)
    names = ("conf", "user", "password_file", "token_file", "cacert", "cert", "key")
    cluster = Cluster(access_of({**dict.fromkeys(names), "nodes": at(empty)[1:]}))
    for words in (("FLUSHALL",), ("FUNCTION", "FLUSH"), ("CONFIG", "GET", "*")):
        with cluster.open_datastore(cluster.contact) as connection, pytest.raises(Unavailable):
            connection.call(*words)
    assert empty.call("GET", "kept") == b"1"
    page = http.client.HTTPConnection(empty.host, STATS_PORT, timeout=10)
    page.request("POST", "/backup/datastore", headers={"Origin": "http://shop.example"})
    assert page.getresponse().status == 403
    page.close()


def test_memcached_keeps_flags_and_expiries(nodes, source, tmp_path):
    if not shutil.which("memcached"):
        pytest.skip("memcached is not installed")
    node = nodes.start(data_store="memcache")
    with Text(node.host) as client:
        client.set(b"plain", b"\r\nEND\r\n"), client.set(b"flagged", b"", 2**32 - 1, 5000)
        assert client.call(b"ms YSBiCg== 1 b\r\nx") == b"HD\r\n"
        assert succeeds("backup", "create", tmp_path / "b", *at(node))["keys"] == 3
        assert "already has keys" in fails("restore", tmp_path / "b", *at(node))
        client.call(b"flush_all")
        succeeds("restore", tmp_path / "b", "--verify", *at(node))
        assert (
            client.get([b"plain"]) == {b"plain": b"\r\nEND\r\n"} and client.call(b"mg YSBiCg== b v") == b"VA 1\r\nx\r\n"
        )
        assert re.fullmatch(rb"HD f4294967295 t(49\d\d|500\d)\r\n", client.call(b"mg flagged f t"))
        client.set(b"text", b"own")
        selected = "restore", source[2], "--database", 0, "--match", "[lt]*", "--replace", *at(node)
        assert "nothing was changed" in fails(*selected) and client.get([b"text"]) == {b"text": b"own"}
        client.call(b"flush_all")
    result = tool(*selected)
    assert (result["ok"], result["written"], result["failed"]) == (False, 1, 1) and "'list'" in result["failed_keys"][0]


@pytest.mark.skipif(not shutil.which("memcached"), reason="memcached is not installed")
def test_a_restore_fails_if_memcached_cannot_keep_the_keys(nodes, empty, tmp_path):
    node = nodes.start(data_store="memcache", memcached_memory_bytes=16 << 20)
    with empty.connect(30) as link:
        kit.run(link, [("SET", f"many{n}", b"x" * 60_000) for n in range(400)])
        kit.run(link, [("SET", f"large{n}", os.urandom(600_000)) for n in range(3)])
        kit.run(link, [("SET", "large", os.urandom((1 << 20) - 30))])  # its item has a header too
    succeeds("backup", "create", tmp_path / "b", *at(empty))
    with Text(node.host) as client:
        client.set(b"large", b"own")
        assert "nothing was changed" in fails("restore", tmp_path / "b", "--match", "large*", "--replace", *at(node))
        assert client.get([b"large"]) == {b"large": b"own"}
    result = tool("restore", tmp_path / "b", "--match", "many*", *at(node))
    assert not result["ok"] and result["different"] and "has evicted keys" in result["notes"][-1]


def test_a_flushall_is_undone_to_the_moment_before(empty, tmp_path):
    node, location = empty, tmp_path / "b"

    def moment():
        """Return a time by which everything written so far is recorded."""
        written = time_text(now_ms() + 100)

        def newest():
            rows = tool("backup", "list", location).get("backups") or [{}]
            span = rows[-1].get("restorable")
            return span["to"] if span and span["to"] > written else None

        return wait_for(newest, 30, "the change log", poll_s=0.1)

    node.call("SET", "counter", 5), node.call("SET", "renewed", 1, "PX", 60_000)
    with Command("backup", "create", location, "--follow", "--interval", 0.1, *at(node)) as recording:
        moment()
        with node.connect() as link:
            kit.run(link, [("INCR", "counter"), ("PEXPIRE", "renewed", 100), ("PERSIST", "renewed")])
            with node.store() as store:
                assert store.call("CLIENT", "KILL", "TYPE", "replica") == 1
            kit.run(link, [("SELECT", 1), ("SADD", "set", *range(9)), ("SPOP", "set", 3)])
        expected = content(node)
        with node.store() as store:
            kit.run(store, [("MULTI",), ("SET", POSITION, 1), ("EXEC",)])
        before = moment()
        node.call("FLUSHALL"), node.call("SET", "later", 1)
        assert recording.stop()["ok"]
    assert "no change log covers" in fails("restore", location, "--at", "2001-01-01T00:00Z", *at(node))
    assert "change log is not used" in str(succeeds("restore", location, "--replace", "--dry-run", *at(node))["notes"])
    succeeds("restore", location, "--at", before, "--replace", "--verify", *at(node))
    assert content(node) == expected
    succeeds("export", location, tmp_path / "then.rdb.gz", "--at", before)
    assert sum(map(len, read_batches("then", file_pieces(tmp_path / "then.rdb.gz")))) == 3
    succeeds("backup", "verify", location)
    min(location.glob("*/changes/0/*.gz"), key=lambda path: int(path.name.split("-")[1])).write_bytes(b"other")
    assert "damaged" in fails("backup", "verify", location)
    assert json.loads(next(location.glob("*/manifest.json")).read_text())["files"][0]["method"] == "snapshot"
