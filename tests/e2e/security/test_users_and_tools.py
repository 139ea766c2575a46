"""Users of an ACL file, and what tools ask, at a node with two io workers."""

import contextlib
import http.client
import os
import signal
from base64 import b64encode

import pytest

from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import STATS_PORT, Nodes, Resp, wait_for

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
    for words in (("GET", "k"), ("FLUSHALL",), ("SUBSCRIBE", "x"), ("EVAL", "return 1", 1, "k"), ("ACL", "LIST")):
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


def test_a_monitor_sees_what_a_script_calls(connect):
    client, monitor = connect("root"), connect("root")
    assert monitor.call("MONITOR") == b"OK"
    assert client.call("EVAL", "return redis.call('APPEND', KEYS[1], 'x')", 1, "by a script") > 0
    seen = [monitor.reply() for _ in range(2)]
    assert any(line.endswith(b'[0 lua] "APPEND" "by a script" "x"') for line in seen), seen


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


def test_scripts_that_say_that_they_do_not_write_pass_a_pause_of_writes(connect):
    root, reader, writer = (connect("root") for _ in range(3))
    script = "#!lua flags=allow-oom,no-writes\nreturn 7"
    function = "{function_name='seven', callback=function() return 7 end, flags={'no-writes'}}"
    assert root.call("FUNCTION", "LOAD", f"#!lua name=paused\nredis.register_function{function}") == b"paused"
    name = root.call("SCRIPT", "LOAD", script)
    assert root.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
    writer.send("EVAL", "return 8 -- flags=no-writes\n", 0)
    assert many(reader, [("EVAL", script, 0), ("EVALSHA", name, 0), ("FCALL", "seven", 0)]) == [7, 7, 7]
    assert many(reader, [("MULTI",), ("EVALSHA", name, 0), ("EXEC",)])[-1] == [7]
    wait_for(lambda: b"blocked_clients:1" in root.call("INFO", "clients"), 20, "the other script to wait")
    assert root.call("CLIENT", "UNPAUSE") == b"OK" and writer.reply() == 8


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


def test_users_that_are_made_by_command_outlive_io_workers_and_can_be_saved(connect, node, aclfile):
    root, app = connect("root"), connect("App")
    for rule in ("+nonsense", "~a\nuser evil on nopass", "&a b"):
        assert "modifier number 2" in str(root.call("ACL", "SETUSER", "root", "off", rule))
    assert "spaces" in str(root.call("ACL", "SETUSER", "a b"))
    assert root.call("ACL", "SETUSER", "new", "on", ">new", "~new:*", "+get") == b"OK"
    assert root.call("ACL", "DELUSER", "App", "nobody") == 1 and app.at_eof()
    old = {node.pid_of(name) for name in ("io[0]", "io[1]")}
    for pid in old:
        os.kill(pid, signal.SIGKILL)
    wait_for(lambda: old.isdisjoint(row["pid"] for row in node.status()["processes"]), 30, "new io workers")
    assert str(connect("new").call("GET", "k")).startswith("NOPERM") and aclfile.read_text() == USERS
    replies = many(connect("root"), [("ACL", "SAVE"), ("ACL", "LOAD"), ("ACL", "USERS")])
    assert replies == [b"OK", b"OK", [b"new", b"root"]] and ">new" not in aclfile.read_text()
    node.wait_ready()


@pytest.mark.parametrize(
    ("path", "login", "status"),
    [
        ("/health/live", "", 200),
        ("/metrics", "", 401),
        ("/metrics", "root:wrong", 401),
        ("/metrics", "App:App", 401),
        ("/metrics", "root:root", 200),
        ("/historeset", "App:App", 403),
        ("/historeset", "root:root", 200),
    ],
)
def test_callers_from_elsewhere_log_in_at_the_admin_port(connect, node, path, login, status):
    with contextlib.closing(http.client.HTTPConnection(node.host, STATS_PORT, timeout=20)) as caller:
        caller.request("GET", path, headers={"Via": "a proxy", "Authorization": b"Basic " + b64encode(login.encode())})
        assert caller.getresponse().status == status


@pytest.mark.parametrize(
    ("setting", "is_old", "asks"), [(None, False, True), (False, False, False), (None, True, False), (True, True, True)]
)
def test_a_node_asks_for_the_password_of_its_datastore(nodes, setting, is_old, asks):
    with BareStore() as bare, Resp(bare.host, bare.port) as store:
        store.call("CONFIG", "SET", "requirepass", "its own")
        node = nodes.make(
            servers=[f"{bare.host}:{bare.port}:1"], datastore_password="its own", inherit_password=setting
        )
        if is_old:
            node.lock_path.parent.mkdir()
            node.lock_path.with_name("node.json").write_text('{"node_id": 7, "boot": 1}')
        with node.start().connect() as client:
            assert str(client.call("GET", "k")).startswith("NOAUTH") == asks
            assert many(client, [("AUTH", "default", "its own"), ("INCR", "k")]) == [b"OK", 1]
            assert client.call("ACL", "SETUSER", "default", ">another") == b"OK"
        assert str(node.call("GET", "k")).startswith("NOAUTH")
        assert ("set inherit_password" in node.log()) == (is_old and setting is None)


def test_the_list_of_clients_has_their_last_commands(connect):
    with connect("root") as reader, connect("root") as asker:
        number = reader.call("CLIENT", "ID")
        reader.call("STRLEN", "k")
        assert b" cmd=strlen " in asker.call("CLIENT", "LIST", "ID", number)
        assert {b"cmd=client|info", b"qbuf=26"} <= set(asker.call("CLIENT", "INFO").split())
        replies = [str(asker.call(word)) for word in ("MULTI", "SAVE", "EXEC")]
        assert "not allowed inside a transaction" in replies[1] and replies[2].startswith("EXECABORT")
