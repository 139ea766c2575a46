"""Users for the whole cluster, ACL LOG, the audit log, and limits before a login."""

import os
import subprocess

import pytest

from dynomite_mp.datastore import managed
from dynomite_mp.protocol.redis.categories import categories
from tests.kit.cluster import Cluster, many
from tests.kit.nodes import Nodes, Resp, wait_for

USERS = "user root on >root ~* &* +@all\nuser app on >app ~app:* +@all -@dangerous\n"


@pytest.fixture(scope="module")
def pair(block, tmp_path_factory):
    nodes = Nodes(block, tmp_path_factory.mktemp("users"))
    made = nodes.cluster({"dc": {"r1": 1, "r2": 1}}, admin_commands=True, datastore_persistence="none")
    made[1].conf["io_workers"] = 2
    for node in made:
        node.conf["aclfile"] = node.directory / "users.acl"
        node.conf["aclfile"].write_text(USERS)
    try:
        Cluster(made).start()
        yield made
    finally:
        nodes.destroy()


def ask(node, user, *words):
    with node.connect(30) as client:
        login, reply = many(client, [("AUTH", user, user), words])
        return reply if login == b"OK" else login


def test_changes_of_users_reach_all_nodes(pair):
    here, there = pair
    with there.connect() as app:
        assert app.call("AUTH", "app", "app") == b"OK"
        assert ask(here, "root", "ACL", "DELUSER", "app") == 1
        assert app.at_eof() and str(ask(there, "app", "PING")).startswith("WRONGPASS")
    assert ask(there, "root", "ACL", "SETUSER", "new", "on", ">new", "+ping") == b"OK"
    assert ask(here, "new", "PING") == b"PONG"
    assert ask(here, "root", "ACL", "SAVE") == b"OK" and "user new" in there.conf["aclfile"].read_text()
    here.conf["aclfile"].write_text(USERS)
    there.conf["aclfile"].write_text("user x +nonsense")
    refusal = ask(here, "root", "ACL", "LOAD")
    there.conf["aclfile"].write_text(USERS)
    assert "at node dc/r2/0" in str(refusal)
    assert ask(here, "root", "ACL", "LOAD") == b"OK"
    assert [ask(node, "root", "ACL", "USERS") for node in pair] == [[b"app", b"root"]] * 2


def test_acl_log_has_the_denials_of_all_nodes(pair):
    here, there = pair
    assert ask(here, "root", "ACL", "LOG", "RESET") == b"OK"
    for words in (("MGET", "app:1", "secret"), ("MGET", "secret"), ("PUBLISH", "news", 1), ("FLUSHALL",)):
        assert str(ask(here, "app", *words)).startswith("NOPERM")
    ask(there, "nobody", "PING")
    entries = [dict(zip(one[::2], one[1::2], strict=True)) for one in ask(there, "root", "ACL", "LOG")]
    assert {(one[b"reason"], one[b"object"], one[b"username"], one[b"count"]) for one in entries} == {
        (b"key", b"secret", b"app", 2), (b"channel", b"news", b"app", 1), (b"command", b"flushall", b"app", 1),
        (b"auth", b"AUTH", b"nobody", 1),
    }  # fmt: skip
    assert len(ask(here, "root", "ACL", "LOG", 1)) == 1


def test_destructive_commands_are_logged_once_and_without_secrets(pair):
    node = pair[0]
    with node.connect(30) as client:
        commands = [("AUTH", "root", "root"), ("GET", "k"), ("FLUSHDB",), ("ACL", "SETUSER", "x\x1by", ">hunter2")]
        assert many(client, commands)[2:] == [b"OK", b"OK"]
        address = "{}:{}".format(*client.sock.getsockname())
    assert node.log().count(f'msg="audit: FLUSHDB" user=root address={address}\n') == 1
    assert "audit: ACL SETUSER x" in node.log() and "hunter2" not in node.log() and "\x1b" not in node.log()


@pytest.mark.parametrize(
    "words", [("SYNC",), ("REPLICAOF", "NO", "ONE"), ("CONFIG", "REWRITE"), ("MIGRATE", "", 0, "app:1", 0, 1)]
)
def test_dangerous_commands_are_denied(pair, words):
    assert "no permissions to run" in str(ask(pair[0], "app", *words))


@pytest.mark.parametrize("binary", list(managed.candidates(os.environ)))
def test_categories_equal_those_of_the_servers(binary, tmp_path):
    command = [binary, "--port", "0", "--unixsocket", "s", "--save", ""]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as server:
        try:
            with wait_for(lambda: Resp(f"/proc/{server.pid}/cwd/s"), 20, "the server") as client:
                rows = client.call("COMMAND")
        finally:
            server.kill()
    theirs = {row[0].decode(): {name.decode()[1:] for name in row[6]} for top in rows for row in (top, *top[9])}
    theirs["wait"].add("blocking")  # since Redis 7.2
    known = theirs.keys() & categories()["all"]
    ours = {name: {one for one, names in categories().items() if name in names} - {"all"} for name in known}
    assert len(known) > 300 and ours == {name: theirs[name] for name in known}


@pytest.mark.parametrize(
    ("sent", "error"),
    [
        (b"*11\r\n", "unauthenticated multibulk length"),
        (b"*2\r\n$4\r\nAUTH\r\n$16385\r\n", "unauthenticated bulk length"),
        (b"*3\r\n$4\r\nAUTH\r\n$16385\r\n" + b"u" * 16385 + b"\r\n$1\r\np\r\n", "unauthenticated bulk length"),
        (b"*2000001\r\n", "the limit is 1048576 arguments"),
    ],
    ids=["arguments", "announced", "whole", "limit"],
)
def test_a_large_request_before_a_login_closes_the_connection(pair, sent, error):
    with pair[0].connect() as client:
        client.send_raw(sent)
        assert error in str(client.reply()) and client.at_eof()


def test_the_limits_end_with_the_login(pair):
    with pair[0].connect(30) as client:
        assert str(client.call("AUTH", "root", "p" * 16384)).startswith("WRONGPASS")
        assert many(client, [("AUTH", "root", "root"), ("MSET", *["k", "v" * 20_000] * 6)]) == [b"OK", b"OK"]


def test_a_users_text_cannot_end_a_reply(pair):
    text = "a\r\n+b{0}%s"
    commands = [
        ("HELLO", 2, text), ("CLIENT", "SETINFO", text, "v"), ("ACL", "CAT", text), ("ACL", "DRYRUN", text, "GET"),
        ("ACL", "DRYRUN", "app", text), (text, text), ("CLIENT", text), ("CLIENT", "KILL", "TYPE", text),
        ("CLIENT", "LIST", "TYPE", text), ("PUBSUB", text), ("CLIENT", "TRACKING", text), ("SELECT", text),
        ("SCRIPT", "FLUSH", text), ("FUNCTION", "DELETE", text), ("DYNO", text), ("SLOWLOG", "GET", text),
    ]  # fmt: skip
    with pair[0].connect(30) as client:
        client.call("AUTH", "root", "root")
        for words in commands:
            reply, marker = many(client, [words, ("ECHO", "next")])
            assert isinstance(reply, Exception) and marker == b"next", words


def test_a_node_that_was_away_gets_the_changes(pair):
    here, there = pair
    assert ask(here, "root", "ACL", "SETUSER", "gone", "on", ">gone", "+ping") == b"OK"
    wait_for(lambda: ask(there, "gone", "PING") == b"PONG", 30, "the new user")
    there.stop()
    assert ask(here, "root", "ACL", "DELUSER", "gone") == 1
    assert "did not confirm" in str(ask(here, "root", "ACL", "SAVE"))
    there.start()
    wait_for(lambda: str(ask(there, "gone", "PING")).startswith("WRONGPASS"), 30, "the deletion")
