"""A restore or an import succeeds only with all its keys, whatever clients and scheduled commands do meanwhile."""

import contextlib
from unittest import mock

import pytest

from dynomite_mp.backup import catalog
from dynomite_mp.backup.importer import Importer
from dynomite_mp.backup.location import Directory, LocationError
from dynomite_mp.backup.target import RedisTarget
from dynomite_mp.errors import BackupError
from tests.kit import rdb_values as kit
from tests.kit.one_node import running_node
from tests.kit.transfers import at, fails, succeeds, url_of

KEYS = [("SET", number, number) for number in range(40)]
CONTENT = [*KEYS, ("SELECT", 1), *KEYS, ("FUNCTION", "LOAD", "REPLACE", kit.LIBRARY)]


@pytest.fixture(scope="module")
def running():
    with kit.server() as store, running_node(store=store) as node:
        yield node


def run(node, *commands):
    with node.connect(30) as link:
        return kit.run(link, commands)


@pytest.fixture
def node(running):
    run(running, ("FLUSHALL",), *CONTENT)
    return running


@pytest.fixture
def place(node, tmp_path):
    succeeds("backup", "create", tmp_path / "b", "--name", "whole", *at(node))
    return tmp_path / "b"


@contextlib.contextmanager
def before(owner, method, action):
    original = getattr(owner, method)

    def preceded(*arguments):
        action()
        return original(*arguments)

    with mock.patch.object(owner, method, preceded):
        yield


def interrupt_restore(node, place):
    with mock.patch.object(RedisTarget, "load_libraries", side_effect=BackupError("interrupted")):
        assert fails("restore", place, "--replace", *at(node)) == "interrupted"


@pytest.mark.parametrize(("flush", "lost"), [("FLUSHALL", 80), ("FLUSHDB", 40)])
def test_a_flush_during_a_restore_fails_it(node, place, flush, lost):
    with before(RedisTarget, "load_libraries", lambda: run(node, ("SELECT", 1), (flush,))):
        assert f"{lost} keys differ" in fails("restore", place, "--replace", *at(node))
    assert succeeds("restore", place, "--replace", *at(node))["compared"] is None


def test_a_flush_of_the_cluster_fails_a_live_import_but_one_of_the_source_does_not(node):
    with kit.server() as source, kit.connect(source) as link:
        kit.run(link, KEYS)
        command = "import", url_of(source), "--replace", "--until-idle", 0, *at(node)
        with before(Importer, "_follow", lambda: node.call("FLUSHALL")):
            assert "40 keys differ" in fails(*command)
        with before(Importer, "_follow", lambda: link.call("FLUSHALL")):
            assert succeeds(*command)["compared"] is None


def test_verify_compares_libraries(node, place):
    succeeds("restore", place, "--verify-only", *at(node))
    node.call("FUNCTION", "FLUSH")
    assert "1 keys differ" in fails("restore", place, "--verify-only", *at(node))
    succeeds("restore", place, "--verify-only", "--database", 0, *at(node))


def test_a_backup_of_a_partly_restored_cluster_displaces_nothing(node, place, tmp_path):
    interrupt_restore(node, place)
    succeeds("backup", "create", place, "--name", "partial", *at(node))
    for more in [], ["--dry-run"], ["--restart"], ["--work-dir", tmp_path / "other machine"]:
        assert "the restore of whole into" in fails("restore", place, "--replace", *more, *at(node))
    succeeds("restore", place, "whole", "--merge", "--match", "1", *at(node))
    assert succeeds("backup", "prune", place, "--keep", 1)["deleted"] == []
    assert succeeds("restore", place, "whole", "--replace", *at(node))["resumed"]
    assert succeeds("backup", "prune", place, "--keep", 1)["deleted"] == ["whole"]


def test_only_an_unfinished_restore_stays_recorded(node, place):
    assert "already has keys" in fails("restore", place, *at(node))
    assert len(list(place.iterdir())) == 1
    interrupt_restore(node, place)
    succeeds("backup", "create", place, "--name", "other", *at(node))
    succeeds("restore", place, "other", "--replace", *at(node))
    assert sorted(path.name for path in place.iterdir()) == ["other", "whole"]


def test_a_read_only_location_can_be_restored(node, place):
    with mock.patch.object(Directory, "write", side_effect=LocationError("read-only")):
        assert "do not prune" in succeeds("restore", place, "--replace", *at(node))["notes"][0]


def test_a_restore_refuses_keys_that_clients_write_while_it_checks_the_files(node, place):
    run(node, ("FLUSHALL",))
    with before(catalog, "check_files", lambda: run(node, ("SET", 1, "new"))):
        assert "already has keys" in fails("restore", place, *at(node))
    assert node.call("GET", 1) == b"new"


def test_an_export_keeps_a_file_that_appears_while_it_runs(place, tmp_path):
    path = tmp_path / "dump.rdb"
    with before(catalog, "check_files", lambda: path.write_text("another export")):
        assert "exists already" in fails("export", place, path)
    assert path.read_text() == "another export"
