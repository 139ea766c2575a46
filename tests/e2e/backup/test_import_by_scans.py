"""An import by scans succeeds only if the cluster has what the source has."""

import contextlib

import pytest

from dynomite_mp.backup.importer import Importer
from dynomite_mp.backup.load import Loader
from tests.kit import rdb_values
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import CLIENT_PORT, Resp
from tests.kit.one_node import running_node
from tests.kit.scenarios.client_routing import with_slots
from tests.kit.transfers import at, fails, succeeds, url_of

NO_PSYNC = "--rename-command", "PSYNC", ""


@pytest.fixture(scope="module")
def started():
    with running_node() as node:
        yield node


@pytest.fixture
def node(started, monkeypatch):
    monkeypatch.setattr("dynomite_mp.backup.importer.PASS_PAUSE_S", 0.02)
    started.call("FLUSHALL")
    started.call("FUNCTION", "FLUSH")
    return started


@pytest.fixture
def source():
    with rdb_values.server(None, *NO_PSYNC) as store, rdb_values.connect(store) as link:
        link.call("SET", "key", 1)
        yield store, link


def after(monkeypatch, owner, method, action):
    original = getattr(owner, method)

    def wrapped(*arguments):
        result = original(*arguments)
        action()
        return result

    monkeypatch.setattr(owner, method, wrapped)


def library(name, function):
    return f"#!lua name={name}\nredis.register_function('{function}', function() return 1 end)"


def test_a_short_queue_is_not_idle_but_an_empty_one_is(node, source, monkeypatch):
    (store, link), jobs = source, list(range(5))

    def work():
        if jobs:
            link.call("LPUSH", "queue", jobs.pop())
        link.call("RPOP", "queue")

    after(monkeypatch, Importer, "_is_idle", work)
    succeeds("import", url_of(store), "--until-idle", 0.01, *at(node))
    assert not jobs


def test_a_flush_during_the_checks_deletes_nothing(node, source, monkeypatch):
    store, link = source
    node.call("SET", "key", 1)
    after(monkeypatch, Loader, "_check_and_confirm", lambda: link.call("FLUSHALL"))
    assert "was flushed" in fails("import", url_of(store), "--replace", "--until-idle", 0, *at(node))
    assert node.call("DBSIZE") == 1


@pytest.mark.parametrize(("step", "left"), [("_check_and_confirm", 1), ("prepare_cluster", 0)])
def test_a_restart_before_the_first_scan_fails(node, source, monkeypatch, step, left):
    store, _ = source
    node.call("SET", "key", 1)
    with contextlib.ExitStack() as stack:

        def restart():
            store.stop()
            stack.enter_context(BareStore(store.host, store.port, options=NO_PSYNC))

        after(monkeypatch, Loader, step, restart)
        assert "new run_id" in fails("import", url_of(store), "--replace", "--until-idle", 0, *at(node))
    assert node.call("DBSIZE") == left


def test_only_the_sources_changes_of_libraries_are_copied(node, source, monkeypatch):
    store, link = source
    rdb_values.run(link, [("FUNCTION", "LOAD", library(name, name)) for name in ("deleted", "changed")])

    def change():
        if link.call("FUNCTION", "DELETE", "deleted") == b"OK":
            node.call("FUNCTION", "LOAD", "REPLACE", library("changed", "newer"))

    after(monkeypatch, Importer, "_is_idle", change)
    succeeds("import", url_of(store), "--until-idle", 0.01, *at(node))
    assert len(node.call("FUNCTION", "LIST")) == node.call("FCALL", "newer", 1, "key") == 1


def test_a_function_flush_needs_replace(node, source, monkeypatch):
    store, link = source
    link.call("FUNCTION", "LOAD", library("kept", "kept"))
    after(monkeypatch, Importer, "_is_idle", lambda: link.call("FUNCTION", "FLUSH"))
    assert "FUNCTION FLUSH" in fails("import", url_of(store), "--until-idle", 0.01, *at(node))
    assert node.call("FUNCTION", "LIST")


def fill_databases(node):
    with Resp(node.host, CLIENT_PORT) as link:
        for database in range(1, 5):
            rdb_values.run(link, [("SELECT", database), *(("SET", number, 1) for number in range(10))])
    return f"redis://{node.host}:{CLIENT_PORT}"


def test_all_databases_of_a_cluster_with_slots_are_imported(node):
    with with_slots({"dc": {"rack": "oo"}}) as other:
        assert succeeds("import", fill_databases(other.nodes[0]), "--until-idle", 0.01, *at(node))["written"] == 40


def test_a_cluster_with_a_stopped_shard_replaces_nothing(node, monkeypatch):
    monkeypatch.setattr("dynomite_mp.backup.source.RECONNECTS", 1)
    node.call("SET", "key", 1)
    with running_cluster({"dc": {"rack": "oo"}}, databases=5) as other:
        command = "import", fill_databases(other.nodes[0]), "--replace", "--until-idle", 0, *at(node)
        assert succeeds(*command, "--dry-run")["written"] == 40
        other.nodes[1].stop()
        assert "the source" in fails(*command)
    assert node.call("GET", "key") == b"1"


@pytest.mark.parametrize("how", ["--dry-run", "--until-idle=0"])
def test_a_source_that_refuses_a_read_of_the_copy_costs_no_key(node, how):
    node.call("SET", "kept", 1)
    with rdb_values.server(None) as store, rdb_values.connect(store) as link:
        rdb_values.run(link, [("SET", "key", 1), ("ACL", "SETUSER", "default", "-psync", "-exists")])
        assert "NOPERM" in fails("import", url_of(store), "--replace", how, *at(node))
    assert node.call("GET", "kept") == b"1"


def test_a_user_who_may_not_read_the_cluster_deletes_nothing(source):
    with running_node() as node:
        node.call("SET", "kept", 1)
        assert node.call("ACL", "SETUSER", "default", "-dump") == b"OK"
        assert "NOPERM" in fails("import", url_of(source[0]), "--replace", "--until-idle", 0, *at(node))
        assert node.call("GET", "kept") == b"1"


def test_a_source_that_loses_its_primary_during_the_checks_costs_no_key(node, source, monkeypatch):
    store, link = source
    node.call("SET", "kept", 1)
    after(monkeypatch, Loader, "_rehearse", lambda: link.call("REPLICAOF", store.host, store.port))
    assert "not connected" in fails("import", url_of(store), "--replace", "--until-idle", 0, *at(node))
    assert node.call("GET", "kept") == b"1"
