"""Commands about all keys, through any node: of one, of racks of one, and of racks that share their keys out."""

import random
from collections.abc import Iterator
from functools import partial

import hiredis
import pytest

from tests.kit.cluster import Cluster, contents, many, running_cluster
from tests.kit.nodes import Resp, wait_for
from tests.kit.scenarios import element_scans
from tests.kit.scenarios.element_scans import ELEMENTS

LAYOUTS = {
    "alone": {"dc1": {"r1": "o"}},
    "racks-of-one": {"dc1": {"r1": "o", "r2": "o"}},
    "racks-of-two": {"dc1": {"r1": "oo", "r2": "oo"}},
    "datacenters-of-one-rack": {"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}},
}
KEYS = {b"key:%d" % number for number in range(3000)}


@pytest.fixture(scope="module", params=LAYOUTS)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with running_cluster(LAYOUTS[request.param], hash_tag='"{}"') as running:
        yield running


@pytest.fixture(scope="module")
def clients(cluster: Cluster) -> Iterator[list[Resp]]:
    """With these keys, and no others."""
    found = [node.connect(timeout_s=30) for node in cluster.nodes]
    fill(cluster)
    yield found
    for client in found:
        client.close()


def fill(cluster: Cluster) -> None:
    assert cluster.nodes[0].call("MSET", *(word for key in KEYS for word in (key, "value"))) == b"OK"
    cluster.wait_quiet()


def scanned(clients: list[Resp], *options: str | int) -> list[bytes]:
    """Each page at another node, as behind a load balancer."""
    found, cursor = [], b"0"
    while True:
        cursor, keys = random.choice(clients).call("SCAN", cursor, *options)
        found += keys
        assert int(cursor) < 1 << 63
        if cursor == b"0":
            return found


def test_every_node_knows_all_keys(clients: list[Resp]) -> None:
    for client in clients:
        assert client.call("DBSIZE") == len(KEYS)
        assert set(client.call("KEYS", "*")) == KEYS and client.call("KEYS", "key:17") == [b"key:17"]
        assert len({client.call("RANDOMKEY") for _ in range(20)} & KEYS) > 2


@pytest.mark.parametrize("options", [(), ("COUNT", 100), ("MATCH", "key:*", "COUNT", 1000, "TYPE", "string")])
def test_a_scan_goes_on_at_any_node(clients: list[Resp], options: tuple[str | int, ...]) -> None:
    found = scanned(clients if len(clients) > 1 else clients * 2, *options)
    assert set(found) == KEYS and len(found) < 1.5 * len(KEYS)


@pytest.mark.parametrize(("words", "code"), [
    (("SCAN", "x"), "ERR invalid cursor"), (("SCAN", "0", "COUNT", "x"), "ERR value is not an integer"),
    (("FLUSHALL", "soon"), "ERR syntax error"), (("DBSIZE", "x"), "ERR wrong number of arguments"),
    (("HSCAN", "key:1", "x"), "ERR invalid cursor"), (("SSCAN", "key:1", "0"), "WRONGTYPE"),
    (("ZSCAN", "key:1", "99999999"), "WRONGTYPE"),
])  # fmt: skip
def test_errors_are_those_of_redis(clients: list[Resp], words: tuple[str, ...], code: str) -> None:
    reply = clients[0].call(*words)
    assert isinstance(reply, hiredis.ReplyError) and str(reply).startswith(code)


@pytest.fixture
def in_database(cluster: Cluster):
    """A function that connects to every node and selects a database."""
    opened = []

    def connect(database):
        found = [node.connect(timeout_s=30) for node in cluster.nodes]
        opened.extend(found)
        assert all(client.call("SELECT", database) == b"OK" for client in found)
        return found

    yield connect
    for client in opened:
        client.close()


def fill_elements(clients, command):
    element_scans.fill(clients[0], command)
    wait_for(lambda: all(client.call("EXISTS", command) for client in clients), 20, "every rack to have the key")


def remove(clients, key):
    clients[0].call("DEL", key)
    wait_for(lambda: not any(client.call("EXISTS", key) for client in clients), 20, "every rack to lose the key")


@pytest.mark.parametrize(("command", "database"), [("HSCAN", 0), ("SSCAN", 2), ("ZSCAN", 0)])
def test_a_scan_of_elements_continues_at_any_node(in_database, command, database):
    clients = in_database(database)
    fill_elements(clients, command)

    def after(opening, client, *words):
        replies = many(client, [opening, words, ("EXEC" if opening == ("MULTI",) else "UNWATCH",)])
        return replies[2][0] if opening == ("MULTI",) else replies[1]

    try:
        assert sorted(element_scans.scanned([client.call for client in clients], command)) == sorted(ELEMENTS)
        assert int(clients[-1].call(command, command, 0)[0]) < 1 << 53
        for opening in (("MULTI",), ("WATCH", command)):
            callers = [call for client in clients for call in (partial(after, opening, client), client.call)]
            assert set(element_scans.scanned(callers, command)) == ELEMENTS
    finally:
        remove(clients, command)


def test_a_small_database_from_1_up_is_one_page(in_database):
    for database in (3, 4, 5):
        clients = in_database(database)
        clients[0].call("SET", "only", 1)
        for client in clients:
            wait_for(lambda client=client: client.call("GET", "only"), 20)
            assert client.call("SCAN", 0) == [b"0", [b"only"]]
            assert many(client, [("KEYS", "*"), ("DBSIZE",), ("RANDOMKEY",)]) == [[b"only"], 1, b"only"]


DELETE_BY_PATTERN = "for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end"
LIBRARY = """#!lua name=sizes
local function size() return redis.call('dbsize') end
redis.register_function('size', size)
redis.register_function{function_name='size_ro', callback=size, flags={'no-writes'}}
redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}
"""


def test_a_script_never_takes_one_share_for_all_keys(cluster, clients):
    client, is_sharded = clients[0], len(cluster.nodes) > len(cluster.racks)
    assert client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"sizes"
    counts = [
        ("EVAL", "return #redis.call('keys', '*')", 0),
        ("EVAL_RO", "return #redis.call('SCAN', 0, 'COUNT', 9999)[2]", 1, "k"),
        ("EVALSHA", client.call("SCRIPT", "LOAD", '#!lua\nreturn redis.pcall("DbSize")'), 0),
        ("EVAL", "return redis.call(unpack(ARGV))", 0, "dbsize"),
        ("EVAL", "local _ = _G return redis.call('dbsize')", 1, "k"),
        ("FCALL", "size", 0), ("FCALL", "size_ro", 0), ("FCALL_RO", "size_ro", 1, "k"),
    ]  # fmt: skip
    for words in counts:
        for reply in (client.call(*words), many(client, [("MULTI",), words, ("EXEC",)])[-1][0]):
            assert "send it outside the script" in str(reply) if is_sharded else reply == len(KEYS), (words, reply)
    if is_sharded:
        for call in ("'RANDOMKEY'", "'FLUSHDB'", "'FLUSHALL'", "'SWAPDB', 0, 1", "'MOVE', 'key:1', 1"):
            reply = client.call("EVAL", f"return redis.call({call})", 1, "key:1")
            assert f"{call.split(',')[0][1:-1]} in a script" in str(reply)
        assert "COPY in a script" in str(client.call("EVAL", "redis.call('copy', KEYS[1], 'b', 'db', 1)", 1, "key:1"))
        assert "KEYS in a script" in str(client.call("EVAL", DELETE_BY_PATTERN, 0, "key:*"))
        assert client.call("DBSIZE") == len(KEYS)


def test_a_script_may_list_keys_that_are_all_on_its_node(cluster, clients, in_database):
    client, (other, *_) = clients[0], in_database(6)
    assert client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"sizes" and client.call("FCALL_RO", "one", 0) == 1
    assert client.call("EVAL", "if ARGV[1] then return redis.call('keys', '*') end return 7", 0) == 7
    assert "@user_script:2" in str(client.call("EVAL", "local _ = 'keys'\nredis.call('incr', KEYS[1])", 1, "key:1"))
    for one, keys, pattern in ((client, (1, "{t}a"), "{t}*"), (other, (0,), "*")):
        assert one.call("MSET", "{t}a", 1, "{t}b", 2) == b"OK"
        scan = "return #redis.call('scan', 0, 'match', ARGV[1], 'count', 9999)[2]"
        assert one.call("EVAL", scan, *keys, pattern) == 2
        assert one.call("EVAL", DELETE_BY_PATTERN, *keys, pattern) is None and one.call("EXISTS", "{t}a", "{t}b") == 0
    wait_for(lambda: not any(one.call("EXISTS", "{t}a", "{t}b") for one in clients), 20)
    if len(cluster.nodes) > len(cluster.racks):
        assert "DBSIZE in a script" in str(other.call("EVAL", "redis.call('select', 0) return redis.call('dbsize')", 0))


def test_nothing_is_left_of_what_was_flushed(cluster: Cluster, clients: list[Resp]) -> None:
    for client, command in ((clients[0], ("FLUSHALL",)), (clients[-1], ("FLUSHDB", "ASYNC"))):
        client.call("SET", "late", 1)
        assert client.call(*command) == b"OK"
        cluster.wait_quiet()
        for other, node in zip(clients, cluster.nodes, strict=True):
            assert other.call("DBSIZE") == 0 and other.call("RANDOMKEY") is None and other.call("KEYS", "*") == []
            assert not contents(node)


def test_a_node_that_is_away_leaves_no_gap(cluster: Cluster, clients: list[Resp]) -> None:
    if len(cluster.nodes) == 1:
        pytest.skip("nobody else has its keys")
    fill(cluster)
    owner = cluster.owners(b"HSCAN")[0]
    cursor, found = owner.call("SCAN", 0, "COUNT", 500)
    fill_elements(clients, "HSCAN")
    field_cursor, fields = owner.call("HSCAN", "HSCAN", 0, "COUNT", 1000)
    owner.kill()
    others = [client for client, node in zip(clients, cluster.nodes, strict=True) if node is not owner]
    rest = element_scans.scanned([client.call for client in others], "HSCAN", field_cursor)
    assert {*fields[::2], *rest} == ELEMENTS
    remove(others, "HSCAN")
    wait_for(lambda: others[0].call("DBSIZE") == len(KEYS), 20, "another rack to be asked")
    while cursor != b"0":
        reply = random.choice(others).call("SCAN", cursor, "COUNT", 500)
        assert isinstance(reply, list), reply
        cursor, found = reply[0], found + reply[1]
    assert set(found) == KEYS
    assert others[0].call("FLUSHALL") == b"OK"
    owner.start()
    cluster.wait_quiet()
    wait_for(lambda: owner.call("DBSIZE") == 0, 20, "what it had to be gone")
    wait_for(lambda: not contents(owner), 20, "what it had to be gone")


def test_all_keys_are_listed_while_every_rack_is_missing_a_node() -> None:
    with running_cluster(LAYOUTS["racks-of-two"]) as cluster, cluster.nodes[0].connect(timeout_s=30) as client:
        fill(cluster)
        cluster.wait_equal()
        cursor, first = client.call("SCAN", 0, "COUNT", 100)
        for node in cluster.nodes[1:3]:
            node.stop()
        while cursor != b"0":
            cursor, keys = client.call("SCAN", cursor, "COUNT", 1000)
            first += keys
        assert set(first) == set(client.call("KEYS", "*")) == KEYS and client.call("DBSIZE") == len(KEYS)
