"""Users of an ACL file, and what tools ask, at a node with two io workers."""

import contextlib

import pytest

from tests.accept.cluster_parts import many
from tests.e2e.harness import Nodes, wait_for

USERS = "user root on >root ~* &* +@all\nuser App on >App ~app:* &news +@all -@dangerous\n"
CLIENTS = 8  # at either io worker, by chance


@pytest.fixture(scope="module")
def aclfile(tmp_path_factory):
    path = tmp_path_factory.mktemp("users") / "users.acl"
    path.write_text(USERS + "user default on nopass +ping")
    return path


@pytest.fixture(scope="module")
def node(aclfile, block, tmp_path_factory):
    made = Nodes(block, tmp_path_factory.mktemp("node"))
    try:
        running = made.start(io_workers=2, aclfile=str(aclfile))
        yield running
        assert "Traceback" not in running.log()
    finally:
        made.destroy()


@pytest.fixture
def connect(node, aclfile):
    with contextlib.ExitStack() as stack:

        def client_of(user):
            client = stack.enter_context(node.connect(30))
            assert user is None or client.call("AUTH", user, user) == b"OK"
            return client

        aclfile.write_text(USERS)
        assert client_of("root").call("ACL", "LOAD") == b"OK"
        yield client_of


def test_a_user_has_its_rights_and_no_more(connect):
    root, app = connect("root"), connect("App")
    assert str(connect(None).call("GET", "app:1")).startswith("NOAUTH")
    assert str(app.call("AUTH", "root", "App")).startswith("WRONGPASS") and app.call("ACL", "WHOAMI") == b"App"
    for words in (("GET", "k"), ("FLUSHALL",), ("SUBSCRIBE", "x"), ("EVAL", "return 1", 0), ("ACL", "LIST")):
        assert str(app.call(*words)).startswith("NOPERM"), words
    assert "EXECABORT" in str(many(app, [("MULTI",), ("INCR", "app:1"), ("INCR", "k"), ("EXEC",)])[-1])
    assert app.call("INCR", "app:1") == 1
    assert root.call("ACL", "USERS") == [b"App", b"root"] and b"~app:*" in root.call("ACL", "GETUSER", "App")
    assert b"no permissions" in root.call("ACL", "DRYRUN", "App", "GET", "k")
    assert b"get" in app.call("ACL", "CAT", "string") and len(app.call("ACL", "GENPASS", 30)) == 8
    assert root.call("CLIENT", "KILL", "USER", "App") == 1 and app.at_eof()


def test_a_new_file_holds_for_clients_that_are_there(connect, aclfile, node):
    roots, subscriber = [connect("root") for _ in range(CLIENTS)], connect("App")
    subscriber.call("SUBSCRIBE", "news")
    aclfile.write_text(USERS + "user other +nonsense")
    assert "line 3" in str(roots[0].call("ACL", "LOAD")) and roots[0].call("PUBLISH", "news", 1) == 1
    assert "line 3" in node.command("conf", "check", str(node.conf_path)).stderr and subscriber.reply()
    aclfile.write_text(USERS.replace("+@all", "+@all -get"))
    assert roots[0].call("ACL", "LOAD") == b"OK" and subscriber.at_eof()
    assert all(str(root.call("GET", "k")).startswith("NOPERM") for root in roots)


def test_a_monitor_sees_each_request_once_and_no_password(connect):
    clients, monitor = [connect("root") for _ in range(CLIENTS)], connect("root")
    assert monitor.call("MONITOR") == b"OK"
    for client in clients:
        many(client, [("SET", "k", b'"\r\n\xff'), ("BLPOP", "none", 0.001), ("AUTH", "root", "root")])
        seen = [monitor.reply().partition(b"] ")[2] for _ in range(3)]
        assert seen == [rb'"SET" "k" "\"\r\n\xff"', b'"BLPOP" "none" "0.001"', b'"AUTH" "(redacted)" "(redacted)"']


def test_paused_writes_wait_and_reads_go_on(connect):
    root = connect("root")
    assert root.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
    writers = [connect("root") for _ in range(CLIENTS)]
    for writer in writers:
        writer.send("INCR", "paused")
    wait_for(lambda: b"blocked_clients:%d" % CLIENTS in root.call("INFO", "clients"), 20, "all to wait")
    assert root.call("GET", "paused") is None and root.call("CLIENT", "UNPAUSE") == b"OK"
    assert sorted(writer.reply() for writer in writers) == list(range(1, CLIENTS + 1))
    assert many(root, [("CLIENT", "PAUSE", 20), ("DEL", "paused")]) == [b"OK", 1]


@pytest.mark.parametrize("protocol", [2, 3])
def test_command_tells_what_both_the_datastore_and_the_node_serve(connect, node, protocol):
    client = connect("root")
    with node.store() as store:
        client.call("HELLO", protocol), store.call("HELLO", protocol)
        for words in (("INFO", "zunionstore", "json.get"), ("DOCS", "get"), ("GETKEYSANDFLAGS", "SET", "k", "v")):
            assert client.call("COMMAND", *words) == store.call("COMMAND", *words)
    names = {row[0] for row in client.call("COMMAND")}
    assert len(names) == client.call("COMMAND", "COUNT") and {b"get", b"client", b"dyno"} <= names
    assert b"shutdown" not in names and client.call("COMMAND", "INFO", "shutdown") == [None]
    assert client.call("COMMAND", "LIST", "FILTERBY", "PATTERN", "config|?et") == [b"config|get"]
    assert "client-side caching" in str(client.call("CLIENT", "TRACKING", "ON"))
