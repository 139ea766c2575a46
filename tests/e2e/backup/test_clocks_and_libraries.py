"""A transfer gives the right result if the command's clock is wrong, if fields expire, and if functions have moved."""

import time
from types import SimpleNamespace

import pytest

from dynomite_mp.backup import catalog, libraries, values
from dynomite_mp.backup.cluster import Cluster
from dynomite_mp.backup.progress import now_ms, time_text
from dynomite_mp.backup.rdb_file import file_pieces, read_batches
from dynomite_mp.datastore import managed
from dynomite_mp.errors import BackupError
from tests.kit import rdb_values as kit
from tests.kit import wall_clock
from tests.kit.nodes import wait_for
from tests.kit.one_node import running_node
from tests.kit.transfers import Command, at, fails, succeeds, url_of

DAY_S = 86_400


@pytest.fixture(scope="module")
def running():
    with kit.server(managed.bundled_binary()) as store, running_node(store=store) as node:
        yield node


@pytest.fixture
def node(running):
    assert running.call("FLUSHALL") == running.call("FUNCTION", "FLUSH") == b"OK"
    return running


@pytest.fixture
def with_fast_clock(tmp_path):
    machine = SimpleNamespace(directory=tmp_path, environ={})
    wall_clock.give_own_clock(machine)
    wall_clock.set_clock(machine, 30 * DAY_S)

    def run(*arguments):
        with Command(*arguments, environ=machine.environ) as command:
            result = command.result()
        assert result["ok"], result
        return result

    return run


def test_the_clock_of_the_command_expires_nothing(node, with_fast_clock, tmp_path):
    node.call("SET", "session", 1, "EX", DAY_S), node.call("HSET", "hash", "timed", 1)
    node.call("HEXPIRE", "hash", DAY_S, "FIELDS", 1, "timed")
    with_fast_clock("backup", "create", tmp_path / "b", *at(node))
    for more in ["--drop-field-expiries"], ["--shift-expiry"]:
        with_fast_clock("restore", tmp_path / "b", "--replace", "--verify", *more, *at(node))
        assert DAY_S - 600 < node.call("TTL", "session") <= DAY_S and node.call("HGET", "hash", "timed") == b"1"
    assert with_fast_clock("export", tmp_path / "b", tmp_path / "dump.rdb", "--native")["written"] == 2


def test_a_change_log_keeps_its_keys_from_a_fast_clock_and_from_prune(node, with_fast_clock, tmp_path, monkeypatch):
    place = tmp_path / "b"
    with Command("backup", "create", place, "--name", "log", "--follow", "--interval", 0.1, *at(node)) as recording:
        recording.wait_for("recording changes")
        with node.connect(30) as link:
            kit.run(link, [("SET", n, n, "EX", DAY_S) for n in range(50)])
        written = time_text(now_ms())
        wait_for(lambda: recorded_until(place) > written, 30, "the writes to be recorded")
        moment = recorded_until(place)
        node.call("FLUSHALL")
        recording.stop()
    succeeds("backup", "create", place, "--name", "empty", *at(node))
    monkeypatch.setattr(catalog, "RECORDING_INTERVALS", 0)
    assert succeeds("backup", "prune", place, "--keep", 1)["deleted"] == []
    assert with_fast_clock("restore", place, "--at", moment, *at(node))["written"] == node.call("DBSIZE") == 50
    succeeds("backup", "create", place, "--name", "restored", *at(node))
    assert succeeds("backup", "prune", place, "--keep", 1)["deleted"] == ["empty", "log"]
    assert [path.name for path in place.iterdir()] == ["restored"]


def recorded_until(place):
    span = succeeds("backup", "list", place)["backups"][0]["restorable"]
    return span["to"] if span else ""


def test_the_time_of_a_node_of_an_earlier_release_comes_from_its_health_report(node, tmp_path, monkeypatch):
    report = Cluster.report
    monkeypatch.setattr(Cluster, "report", lambda *given: {k: v for k, v in report(*given).items() if k != "wall_ms"})
    before = time_text(now_ms() - 60_000)
    assert before < succeeds("backup", "create", tmp_path, *at(node))["time"] < time_text(now_ms() + 60_000)


def test_a_source_whose_clock_is_behind_is_refused(node, monkeypatch):
    monkeypatch.setattr(Cluster, "now_ms", lambda _: now_ms() + 3_600_000)
    with kit.server() as store:
        assert "s behind the cluster's" in fails("import", url_of(store), "--until-idle", 0, *at(node))


def test_shift_expiry_moves_the_expiries_of_fields(node, tmp_path, monkeypatch):
    node.call("HSET", "hash", "lasting", 1, "timed", 2), node.call("HEXPIRE", "hash", 1000, "FIELDS", 1, "timed")
    succeeds("backup", "create", tmp_path / "b", *at(node))
    monkeypatch.setattr(Cluster, "now_ms", lambda _: now_ms() + 5_000_000)
    succeeds("restore", tmp_path / "b", "--replace", "--shift-expiry", "--verify", *at(node))
    lasting, timed = node.call("HTTL", "hash", "FIELDS", 2, "lasting", "timed")
    assert lasting == -1 and 5500 < timed <= 6001


@pytest.mark.parametrize("binary", kit.servers(), ids=lambda binary: managed.identify(binary).label)
def test_a_server_loads_its_hashes_with_shifted_fields(binary, tmp_path):
    with kit.server(binary) as store, kit.connect(store) as link:
        end_ms = int(time.time() + 1000) * 1000
        for key, size in ("small", 1), ("large", 1000):
            link.call("HSET", key, "lasting", "x" * size, "first", 1, "second", 2)
            link.call("HPEXPIREAT", key, end_ms, "FIELDS", 1, "first")
            if isinstance(link.call("HPEXPIREAT", key, end_ms + 7, "FIELDS", 1, "second"), Exception):
                pytest.skip("this server has no expiring hash fields")
        (path := tmp_path / "dump.rdb").write_bytes(kit.snapshot_of(store))
        entries = [entry for batch in read_batches("dump.rdb", file_pieces(path)) for entry in batch]
        assert len(entries) == 2
        for entry in entries:
            assert link.call("RESTORE", entry.key, 0, values.with_shifted_fields(entry.dump, 500), "REPLACE") == b"OK"
            found = link.call("HPEXPIRETIME", entry.key, "FIELDS", 3, "lasting", "first", "second")
            assert found == [-1, end_ms + 500, end_ms + 507]


def library(name, function):
    return f"#!lua name={name}\nredis.register_function('f_' .. '{function}', function() return '{name}' end)"


def test_a_function_in_another_library_is_found_before_any_key_is_deleted(node, tmp_path):
    node.call("SET", "key", 1), node.call("FUNCTION", "LOAD", library("old", "a"))
    succeeds("backup", "create", tmp_path / "b", *at(node))
    node.call("SET", "later", 1), node.call("FUNCTION", "FLUSH"), node.call("FUNCTION", "LOAD", library("new", "A"))
    for more in ["--dry-run"], []:
        assert "FUNCTION DELETE new" in fails("restore", tmp_path / "b", "--replace", *more, *at(node))
    assert node.call("GET", "later") == b"1" and len(node.call("FUNCTION", "LIST")) == 1


def test_libraries_that_have_exchanged_functions_are_restored(node, tmp_path):
    node.call("SET", "key", 1)
    node.call("FUNCTION", "LOAD", library("one", "a")), node.call("FUNCTION", "LOAD", library("two", "b"))
    succeeds("backup", "create", tmp_path / "b", *at(node))
    node.call("FUNCTION", "FLUSH")
    node.call("FUNCTION", "LOAD", library("one", "b")), node.call("FUNCTION", "LOAD", library("two", "a"))
    succeeds("restore", tmp_path / "b", "--replace", *at(node))
    assert [node.call("FCALL", name, 0) for name in ("f_a", "f_b")] == [b"one", b"two"]


def test_only_an_exchange_of_functions_needs_the_right_to_delete_libraries():
    with kit.server(managed.bundled_binary()) as store, kit.connect(store) as link:
        link.call("FUNCTION", "LOAD", library("one", "a")), link.call("FUNCTION", "LOAD", library("two", "b"))
        link.call("ACL", "SETUSER", "default", "-function|delete")
        with pytest.raises(BackupError, match="FUNCTION DELETE"):
            libraries.check(link.call, [library("one", "b").encode(), library("two", "a").encode()])
        moved = [library("one", "b").encode(), library("two", "c").encode()]
        libraries.check(link.call, moved)
        assert not libraries.load(link.call, moved)
        link.call("ACL", "SETUSER", "default", "-function|list")
        libraries.check(link.call, [])
        with pytest.raises(BackupError, match="FUNCTION LIST"):
            libraries.check(link.call, moved)


@pytest.mark.parametrize("binary", kit.servers())
def test_the_check_refuses_the_same_libraries_as_the_server(binary):
    good = library("one", "a")
    edits = [
        ("", ""), ("redis.", "server."), ("redis.", "rdis."), ("redis.", "-- "), ("#!", ""), ("lua", "js"),
        ("=one", "=o-ne"), ("=one", '="one"'), (" name=one", ""), ("f_", "f-"), ("end)", "end"), ("end)", "end) -- x"),
        ("f_", "f "), ("f_", "f;"), ("redis.", "if not redis.VALKEY_VERSION then return end redis."),
    ]  # fmt: skip
    with kit.server(binary) as store, kit.connect(store) as link:
        for code in (good.replace(*edit).encode() for edit in edits):
            reply, before = link.call("FUNCTION", "LOAD", "REPLACE", code), link.call("FUNCTION", "DUMP")
            if isinstance(reply, Exception):
                with pytest.raises(BackupError):
                    libraries.check(link.call, [code])
            else:
                libraries.check(link.call, [code])
            assert str(link.call("FUNCTION", "DUMP")) == str(before)
