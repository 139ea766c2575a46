"""An RDB file, a running Redis and a Redis Cluster are imported, and every write takes effect once."""

import contextlib
import gzip
import time
from pathlib import Path

import pytest

from dynomite_mp.backup.replay import Replay
from dynomite_mp.backup.source import Source
from dynomite_mp.backup.target import RedisTarget
from dynomite_mp.datastore import managed
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import wait_for
from tests.kit.transfers import Command, Writer, at, fails, redis_cluster, succeeds, tool, url_of

DATABASES = (0, 2)


@pytest.fixture(scope="module")
def target():
    with running_cluster({"dc1": {"r1": "oo"}}, databases=8, max_value_bytes=20_000) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def empty(target):
    assert target.call("FLUSHALL") == b"OK"
    return target


@pytest.fixture
def source():
    with kit.server() as store, kit.connect(store) as link:
        kit.run(link, [("SELECT", 2), *kit.usual_commands(), ("SELECT", 0), *kit.usual_commands()])
        yield store, link


def assert_equal(link, node, databases=DATABASES):
    with node.connect(30) as imported:
        assert not kit.differences(kit.content_of(link, databases), kit.content_of(imported, databases))


@pytest.fixture
def while_following(monkeypatch):
    """Run a function once, when the snapshot is loaded and before the stream is applied."""

    def install(action):
        start, actions = Replay.__init__, [action]

        def started(*arguments):
            start(*arguments)
            while actions:
                actions.pop()()

        monkeypatch.setattr(Replay, "__init__", started)

    return install


@pytest.mark.parametrize("binary", kit.servers(), ids=lambda binary: managed.identify(binary).label)
def test_a_file_of_any_server_is_imported(binary, empty, tmp_path):
    has_field_expiries = not isinstance(empty.call("HPEXPIRETIME", "none", "FIELDS", 1, "f"), Exception)
    with kit.server(binary) as store, kit.connect(store) as link:
        kit.run(link, [*kit.usual_commands(), *kit.boundary_commands([64, 16378])])  # some exceed max_value_bytes
        kit.run(link, [("SETBIT", "bits", 900_000, 1), ("SET", "expired", 1, "PX", 1)])
        kit.add_newer_types(link)
        link.call("DEL", "expired", *(f"{kind}:{n}" for kind in ("fields", "scores", "members") for n in (16383,)))
        (tmp_path / "dump.rdb.gz").write_bytes(gzip.compress(kit.snapshot_of(store), 1))
        if isinstance(link.call("HPEXPIRETIME", "none", "FIELDS", 1, "f"), list) and not has_field_expiries:
            result = tool("import", tmp_path / "dump.rdb.gz", "--match", "timed:*", *at(empty))
            assert result["failed"] == 2 and "--drop-field-expiries" in result["failed_keys"][0]
            assert empty.call("DBSIZE") == 0
            kit.run(link, [("HPERSIST", f"timed:{name}", "FIELDS", 2, "f0", "f2") for name in ("few", "many")])
        dropping = [] if has_field_expiries else ["--drop-field-expiries"]
        succeeds("import", tmp_path / "dump.rdb.gz", "--verify", *dropping, *at(empty))
        succeeds("import", tmp_path / "dump.rdb.gz", "--replace", "--verify", *dropping, *at(empty))  # nodes convert it
        assert_equal(link, empty, [0])


def test_a_bad_file_is_refused_before_anything_is_written(source, empty, tmp_path):
    store, link = source
    data, path = kit.snapshot_of(store), tmp_path / "dump.rdb"
    kit.run(link, [("SELECT", 9), ("SET", "beyond", 1)])
    empty.call("SET", "own", 1)
    for content, message in (
        (data[:-1], "is truncated"),
        (data.replace(b"value", b"vAlue"), "checksum does not match"),
        (data + b"*1\r\n$4\r\nPING\r\n", "data after the end"),
        (b"name,value\na,1\n", "not an RDB file"),
        (b"", "not an RDB file"),
        (gzip.compress(data)[:-3], "is truncated"),
        (kit.snapshot_of(store), "keys in database 9"),
    ):
        path.write_bytes(content)
        assert message in fails("import", path, "--replace", *at(empty))
    assert "No such file" in fails("import", tmp_path / "none", *at(empty))
    assert empty.call("KEYS", "*") == [b"own"]


def test_a_killed_import_resumes_and_cuts_over_at_ctrl_c(source, empty, work_dir):
    store, link = source
    kit.run(link, [("CONFIG", "SET", "repl-backlog-size", "50mb")])
    arguments = "import", url_of(store), "--verify", *at(empty)
    with Writer([(store.host, store.port)], 1000):
        with Command(*arguments) as importer:
            importer.wait_for("following", lambda status: status["done"] and "lag_bytes" in status)
            assert "another process" in fails(*arguments)
        importer = Command(*arguments)
        importer.wait_for("following", lambda status: status["done"])
    with importer:
        result = importer.stop()
    assert result["ok"] and result["resumed"], result
    assert_equal(link, empty)
    assert not list(work_dir.iterdir())
    empty.call("SET", "extra", 1), empty.call("DEL", "text")
    assert tool("import", url_of(store), "--verify-only", *at(empty))["different"] == 2


@pytest.mark.parametrize("sent", [0, 2, 99])
def test_a_batch_of_unknown_outcome_is_applied_once(source, empty, while_following, monkeypatch, sent):
    store, link = source
    execute = RedisTarget.execute

    def dies(target, commands):
        execute(target, commands[:sent])
        kit.run(link, [("INCR", "n"), ("LPUSH", "queue", 3), ("RPOPLPUSH", "queue", "taken")])
        raise OSError(5, "Input/output error")

    while_following(lambda: kit.run(link, [("INCR", "n"), ("LPUSH", "queue", 1, 2), ("INCR", "n")]))
    monkeypatch.setattr(RedisTarget, "execute", dies)
    assert "Input/output error" in fails("import", url_of(store), "--until-idle", 0, *at(empty))
    monkeypatch.setattr(RedisTarget, "execute", execute)
    while_following(lambda: kit.run(link, [("INCR", "n")]))
    assert succeeds("import", url_of(store), "--until-idle", 0, *at(empty))["resumed"]
    assert empty.call("GET", "n") == b"4"
    assert_equal(link, empty)


def test_commands_that_a_cluster_cannot_run_as_they_are(source, empty, while_following):
    store, link = source

    def write():
        kit.run(link, [("SELECT", 2), ("FLUSHDB",), ("SET", "after", 1), ("SELECT", 0), ("MOVE", "text", 2)])
        kit.run(link, [("COPY", "set", "copy", "DB", 2), ("SORT", "set", "BY", "w_*", "STORE", "sorted")])
        kit.run(link, [("MULTI",), *(("SMOVE", "set", f"set{n}", m) for n, m in enumerate("ab5")), ("EXEC",)])
        kit.run(link, [("FUNCTION", "LOAD", kit.LIBRARY), ("PUBLISH", "news", 1), ("SETBIT", "bits", 800_000, 1)])
        kit.run(link, [("XREADGROUP", "GROUP", "group", "three", "COUNT", 2, "STREAMS", "stream", ">")])
        kit.run(link, [("XACK", "stream", "group", "1-1"), ("PFMERGE", "merged", "hll"), ("PFCOUNT", "merged")])
        # By the time that these are applied, the first expiry has passed.
        kit.run(
            link, [("SET", "late", 5, "PX", 50), ("INCR", "late"), ("EXPIRE", "late", 9000), ("SET", "t", 1, "PX", 50)]
        )
        wait_for(lambda: not link.call("EXISTS", "t"), 10, "the expiry")

    while_following(write)
    succeeds("import", url_of(store), "--until-idle", 0, "--verify", "--replace", *at(empty))
    assert empty.call("GET", "late") == b"6" and empty.call("FCALL", "answer", 0) == 42
    assert_equal(link, empty)


def test_a_group_that_reads_during_the_import_keeps_its_lag(source, empty, while_following):
    store, link = source
    read = "XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "jobs", ">"
    kit.run(link, [*(("XADD", "jobs", n, "f", "v") for n in range(1, 8)), ("XGROUP", "CREATE", "jobs", "g", 0), read])
    while_following(lambda: kit.run(link, [read, read]))
    succeeds("import", url_of(store), "--until-idle", 0, *at(empty))
    (group,) = empty.call("XINFO", "GROUPS", "jobs")
    assert group[group.index(b"lag") + 1] == 1


def test_a_key_that_expires_while_the_import_lags_is_not_recreated_without_its_expiry(source, empty, while_following):
    store, link = source
    # Among so many other expiries, the source does not get to these keys, and sends no DEL for them.
    kit.run(link, [("SET", f"session:{n}", 1, "EX", 9000) for n in range(3000)])

    def write():
        for name in (f"counter:{n}" for n in range(20)):
            kit.run(link, [("MULTI",), ("SET", name, 1, "PX", 200), ("INCR", name), ("EXEC",)])
        kit.run(link, [("MULTI",), ("RPUSH", "a", 1), ("PEXPIRE", "a", 200), ("RPUSH", "a", 2), ("EXEC",)])
        kit.run(link, [("MULTI",), ("SET", "kept", 5, "PX", 200), ("INCR", "kept"), ("PERSIST", "kept"), ("EXEC",)])
        link.call("SET", "last", 1, "PX", 200)
        wait_for(lambda: not link.call("EXISTS", "last"), 10, "the expiry")

    while_following(write)
    succeeds("import", url_of(store), "--until-idle", 0, *at(empty))
    assert empty.call("KEYS", "counter:*") == [] and empty.call("MGET", "kept", "a") == [b"6", None]
    assert_equal(link, empty)


def test_a_merge_neither_builds_on_nor_deletes_the_clusters_own_keys(source, empty, while_following):
    store, link = source
    with empty.connect(30) as own:
        kit.run(own, [("SET", "counter", 100), ("RPUSH", "queue", "old"), ("HSET", "user", "old", 1)])
        kit.run(own, [("EXPIRE", "user", 600), ("SET", "own", 1), ("SET", "text", "old"), ("SET", "gone", "old")])
    link.call("SET", "gone", 1)
    writes = [("INCR", "counter"), ("RPUSH", "queue", "new"), ("HSET", "user", "new", 1), ("DEL", "gone", "own")]
    writes += [("SET", "text", "a"), ("APPEND", "text", "b"), ("SET", "brief", 1), ("DEL", "brief")]
    while_following(lambda: kit.run(link, writes))
    succeeds("import", url_of(store), "--merge", "--until-idle", 0, *at(empty))
    assert empty.call("GETDEL", "own") == b"1"
    assert_equal(link, empty)


def test_keys_that_expire_do_not_keep_an_import_from_ending(source, empty):
    store, link = source
    kit.run(link, [("SET", f"session:{n}", 1, "PX", 100 * n) for n in range(1, 3000)])  # for five minutes
    with Command("import", url_of(store), "--until-idle", 1.5, *at(empty)) as importer:
        assert importer.result(120)["ok"]
    assert empty.call("EXISTS", "session:2999") == 1


@pytest.mark.parametrize("options", [(), ("--drop-field-expiries",)])
@pytest.mark.parametrize("rights", [(), ("-psync",)], ids=["psync", "scans"])
def test_a_slow_import_does_not_take_a_busy_source_for_idle(empty, monkeypatch, rights, options):
    with kit.server() as store, kit.connect(store) as link:
        kit.run(link, [("ACL", "SETUSER", "default", *rights), ("HSET", "h", "a", 1, "b", 1, "c", 1, "kept", 1)])
        fields, owner, name = ["a", "b", "c"], *((Source, "check_slots") if rights else (Replay, "step"))
        original = getattr(owner, name)

        def write_and_stall(self):
            result = original(self)
            if fields:
                link.call("HDEL", "h", fields.pop())
                time.sleep(0.3)
            return result

        monkeypatch.setattr(owner, name, write_and_stall)
        succeeds("import", url_of(store), "--until-idle", 0.2, *options, *at(empty))
        assert empty.call("HKEYS", "h") == [b"kept"]


@pytest.mark.parametrize("rights", [(), ("-psync",)], ids=["psync", "scans"])
def test_dropped_field_expiries_do_not_keep_an_import_from_ending(empty, rights):
    with kit.server(managed.bundled_binary()) as store, kit.connect(store) as link:
        if isinstance(link.call("HPEXPIRETIME", "none", "FIELDS", 1, "f"), Exception):
            pytest.skip("the server has no expiring hash fields")
        kit.run(link, [("ACL", "SETUSER", "default", *rights), *(("HSET", "h", n, 1) for n in range(1, 600))])
        kit.run(link, [("HPEXPIRE", "h", 300 * n, "FIELDS", 1, n) for n in range(1, 600)])  # for three minutes
        with Command("import", url_of(store), "--until-idle", 1.5, "--drop-field-expiries", *at(empty)) as importer:
            assert importer.result(120)["ok"]
        assert empty.call("HEXISTS", "h", 599) == 1


def test_the_log_position_of_the_source_is_not_imported(source, empty, while_following):
    store, link = source
    link.call("SET", b"\xffdyno:log:0", 1)
    while_following(lambda: kit.run(link, [("MULTI",), ("INCR", "n"), ("SET", b"\xffdyno:log:1", 2), ("EXEC",)]))
    succeeds("import", url_of(store), "--until-idle", 0, "--verify", *at(empty))
    assert link.call("DEL", b"\xffdyno:log:0", b"\xffdyno:log:1") == 2
    assert_equal(link, empty)


def test_lost_history_deletes_keys_only_with_replace(source, empty, while_following):
    store, link = source

    def interrupt():
        raise OSError(5, "Input/output error")

    while_following(interrupt)
    fails("import", url_of(store), *at(empty))
    kit.run(link, [("CONFIG", "SET", "repl-backlog-size", 16384), ("DEL", "text"), *[("SET", "a", "x" * 9000)] * 50])
    assert "begin again with --replace" in fails("import", url_of(store), *at(empty))
    assert empty.call("GET", "text") == b"value"
    succeeds("import", url_of(store), "--until-idle", 0, "--replace", *at(empty))
    assert_equal(link, empty)


def test_a_forgotten_import_does_not_follow_a_flush(source, empty, while_following):
    store, link = source
    while_following(lambda: (empty.call("SET", "own", 1), link.call("FLUSHALL")))
    assert "the source was flushed" in fails("import", url_of(store), "--until-idle", 0, *at(empty))
    assert empty.call("MGET", "own", "text") == [b"1", b"value"]


def test_a_forgotten_import_does_not_follow_a_flush_of_functions(source, empty, while_following):
    store, link = source
    while_following(lambda: (empty.call("FUNCTION", "LOAD", "REPLACE", kit.LIBRARY), link.call("FUNCTION", "FLUSH")))
    assert "FUNCTION FLUSH" in fails("import", url_of(store), "--until-idle", 0, *at(empty))
    assert len(empty.call("FUNCTION", "LIST")) == 1


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_writes_of_a_replica_reach_their_database(source, empty, while_following, is_interrupted):
    """A replica passes on its primary's stream, which has no SELECT after the snapshot."""
    store, link = source

    def write():
        link.call("SET", "text", "only in 2")
        wait_for(lambda: follower.call("GET", "text") == b"only in 2", 30, "the write")
        if is_interrupted:
            raise OSError(5, "Input/output error")

    with kit.server() as replica, kit.connect(replica) as follower:
        kit.run(follower, [("REPLICAOF", store.host, store.port), ("SELECT", 2)])
        wait_for(lambda: b"master_link_status:up" in follower.call("INFO", "replication"), 30, "the replica")
        kit.run(link, [("SELECT", 2), ("SET", "before", 1)])
        wait_for(lambda: follower.call("GET", "before") == b"1", 30, "the first write")
        while_following(write)
        arguments = "import", url_of(replica), "--until-idle", 0, *at(empty)
        if is_interrupted:
            fails(*arguments)
        succeeds(*arguments)
    assert_equal(link, empty)


def test_a_resumed_import_follows_a_flush_only_with_replace(source, empty, while_following):
    store, link = source

    def interrupt():
        raise OSError(5, "Input/output error")

    while_following(interrupt)
    arguments = "import", url_of(store), "--until-idle", 0, *at(empty)
    fails(*arguments)
    empty.call("SET", "own", 1), link.call("FLUSHALL")
    assert "the source was flushed" in fails(*arguments)
    assert empty.call("MGET", "own", "text") == [b"1", b"value"]
    assert "because the source was flushed" in succeeds(*arguments, "--replace")["notes"][-1]
    assert empty.call("DBSIZE") == 0


def test_a_resumed_replace_reports_the_keys_that_clients_have_written(source, empty, while_following):
    def interrupt():
        raise OSError(5, "Input/output error")

    while_following(interrupt)
    arguments = "import", url_of(source[0]), "--until-idle", 0, *at(empty)
    fails(*arguments)
    assert succeeds(*arguments, "--dry-run")["resumed"]
    empty.call("MSET", "own", 1), empty.call("SET", "text", "changed")
    assert fails(*arguments, "--replace") == "2 keys differ"
    assert empty.call("GET", "own") == b"1"


def test_a_resumed_import_fails_if_the_cluster_was_flushed(source, empty, while_following):
    def interrupt():
        raise OSError(5, "Input/output error")

    while_following(interrupt)
    arguments = "import", url_of(source[0]), "--until-idle", 0, "--database", 0, "--match", "te*", *at(empty)
    fails(*arguments)
    empty.call("FLUSHALL"), empty.call("SET", "test", 1)
    assert "keys differ" in fails(*arguments)
    assert empty.call("GET", "test") == b"1"


def test_the_base_of_an_append_only_file_is_refused_if_it_is_missing_writes(empty):
    with kit.server(None, "--appendonly", "yes", "--appendfsync", "always") as store, kit.connect(store) as link:
        directory = Path(link.call("CONFIG", "GET", "dir")[1].decode())
        (base,) = directory.glob("appendonlydir/*.base.rdb")
        succeeds("import", base, *at(empty))
        link.call("SET", "later", 1)
        assert "only the base of an append-only file" in fails("import", base, *at(empty))


def test_an_import_does_not_end_at_a_replica_that_has_lost_its_primary(source, empty, while_following):
    store, link = source
    with kit.server() as replica, kit.connect(replica) as follower:

        def is_connected():
            return b"master_link_status:up" in follower.call("INFO", "replication")

        def disconnect():
            kit.run(link, [("ACL", "SETUSER", "default", "-psync", "-sync"), ("CLIENT", "KILL", "TYPE", "replica")])
            wait_for(lambda: not is_connected(), 30, "the replica to notice")

        follower.call("REPLICAOF", store.host, store.port)
        wait_for(is_connected, 30, "the replica")
        while_following(disconnect)
        assert "not connected to its primary" in fails("import", url_of(replica), "--until-idle", 0, *at(empty))


@pytest.mark.parametrize("selection", [(), ("--database", 0), ("--match", "o*")])
def test_an_empty_source_replaces_no_keys(empty, selection):
    empty.call("SET", "own", 1)
    with kit.server() as store:
        arguments = "import", url_of(store), "--replace", "--until-idle", 0, *selection, *at(empty)
        assert "would only delete" in fails(*arguments)
    assert empty.call("GET", "own") == b"1"


@pytest.mark.parametrize("rights", [(), ("-psync", "-sync")], ids=["psync", "scans"])
def test_a_source_that_restarts_with_few_keys_does_not_replace_the_imported_ones(empty, tmp_path, rights):
    options = "--dir", str(tmp_path), "--user", "default", "on", "nopass", "~*", "&*", "+@all", *rights
    with kit.server(None, *options) as store, kit.connect(store) as link:
        kit.run(link, [("SET", "early", 1), ("SAVE",), *(("SET", n, n) for n in range(99))])
        arguments = "import", url_of(store), "--replace", *at(empty)
        with Command(*arguments, "--until-idle", 30) as importer:
            importer.wait_for("following")
            store.stop()
            with BareStore(store.host, store.port, options=(*kit.NO_DELAY, *options)):
                result = importer.result(60)
                assert empty.call("DBSIZE") == 100 and "check that it has all its keys" in result["error"], result
                if not rights:
                    assert "--restart --replace" in fails(*arguments, "--until-idle", 0)
                    assert empty.call("DBSIZE") == 100
                assert succeeds(*arguments, "--restart", "--until-idle", 0)["written"] == empty.call("DBSIZE") == 1


@pytest.mark.parametrize("loss", ["FLUSHALL", "FLUSHDB", "restart"])
def test_a_copy_by_value_keeps_a_key_that_the_source_has_lost(source, empty, while_following, monkeypatch, loss):
    store, link = source
    apply, losses = Replay._apply, [loss]

    def apply_after_the_loss(replay, changes):
        if changes and losses:
            if losses.pop() == "restart":
                store.stop()
                stack.enter_context(BareStore(store.host, store.port, options=kit.NO_DELAY))
            else:
                link.call(loss)
        apply(replay, changes)

    monkeypatch.setattr(Replay, "_apply", apply_after_the_loss)
    link.call("SADD", "union", "a")
    while_following(lambda: link.call("SUNIONSTORE", "union", "union"))
    with contextlib.ExitStack() as stack:
        error = fails("import", url_of(store), "--until-idle", 0, *at(empty))
    assert ("it may have restarted" if loss == "restart" else "the source was flushed") in error
    assert empty.call("SMEMBERS", "union") == [b"a"]


def test_a_source_that_forbids_psync_is_copied_by_scans(source, empty):
    store, link = source
    kit.run(link, [("ACL", "SETUSER", "reader", "on", ">p@ss", "~*", "+@all", "-psync", "-sync")])
    assert "refuses the login" in fails("import", f"redis://reader:wrong@{store.host}:{store.port}", *at(empty))
    with Command("import", f"redis://reader:p%40ss@{store.host}:{store.port}", "--verify", *at(empty)) as importer:
        importer.wait_for("following")
        kit.run(link, [("DEL", "text"), ("RPUSH", "list", "more")])
        result = importer.stop()
    assert result["ok"] and "repeated scans" in result["notes"][0], result
    assert_equal(link, empty)


def test_a_merge_by_scans_deletes_the_keys_that_the_source_has_deleted(source, empty):
    store, link = source
    kit.run(link, [("SET", "gone", 1), ("ACL", "SETUSER", "default", "-psync", "-sync")])
    empty.call("SET", "own", 1)
    with Command("import", url_of(store), "--merge", *at(empty)) as importer:
        importer.wait_for("following")
        assert empty.call("GET", "gone") == b"1" and link.call("DEL", "gone", "own") == 1
        assert importer.stop()["ok"]
    assert empty.call("MGET", "gone", "own") == [None, b"1"]


def test_an_import_by_scans_keeps_the_writes_of_clients_that_have_moved(source, empty):
    store, link = source
    kit.run(link, [("MSET", "changed", 1, "deleted", 1), ("ACL", "SETUSER", "default", "-psync", "-sync")])
    with Command("import", url_of(store), *at(empty)) as importer:
        importer.wait_for("following")
        empty.call("SET", "new", 2), empty.call("INCR", "changed"), empty.call("DEL", "deleted")
        assert importer.stop()["failed"] == 2
    assert empty.call("MGET", "new", "changed", "deleted") == [b"2", b"2", None]


@pytest.mark.parametrize("how", ["--merge", "--replace"])
def test_an_import_by_scans_follows_a_flush_only_with_replace(source, empty, how):
    store, link = source
    kit.run(link, [("SET", "old", 1), ("ACL", "SETUSER", "default", "-psync", "-sync")])
    with Command("import", url_of(store), how, *at(empty)) as importer:
        importer.wait_for("following")
        kit.run(link, [("MULTI",), ("FLUSHDB",), ("SET", "later", 1), ("EXEC",)])
        result = importer.stop() if how == "--replace" else importer.result(60)
    assert "the source was flushed" in str(result)
    assert (result["ok"], empty.call("GET", "old")) == ((True, None) if how == "--replace" else (False, b"1"))


def test_a_redis_cluster_is_imported(empty, while_following):
    with redis_cluster() as stores:
        with Writer([(store.host, store.port) for store in stores], 2000) as writer:
            wait_for(lambda: writer.count > 300, 30, "writes")

            def stop_writing():
                count = writer.count
                wait_for(lambda: writer.count > count + 500, 30, "more writes")
                writer.__exit__()
                with kit.connect(stores[1]) as link:
                    link.call("FLUSHALL")  # of one primary

            while_following(stop_writing)
            result = succeeds("import", url_of(stores[0]), "--until-idle", 0, "--verify", "--replace", *at(empty))
        expected = {}
        for store in stores:
            with kit.connect(store) as link:
                expected |= kit.content_of(link)
        with empty.connect(30) as link:
            assert kit.content_of(link) == expected and result["compared"] == len(expected) > 0
        with kit.connect(stores[0]) as link, kit.connect(stores[1]) as other:
            kit.run(link, [("CLUSTER", "SETSLOT", 0, "MIGRATING", other.call("CLUSTER", "MYID"))])
        assert "moving" in fails("import", url_of(stores[0]), "--replace", *at(empty))
