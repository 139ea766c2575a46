"""Commands about all keys, through any node: of one, of racks of one, and of racks that share their keys out."""

import random
from collections.abc import Iterator

import hiredis
import pytest

from tests.kit.cluster import Cluster, running_cluster
from tests.kit.nodes import Resp, wait_for

LAYOUTS = {
    "alone": {"dc1": {"r1": "o"}},
    "racks-of-one": {"dc1": {"r1": "o", "r2": "o"}},
    "racks-of-two": {"dc1": {"r1": "oo", "r2": "oo"}},
    "datacenters-of-one-rack": {"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}},
}
KEYS = {b"key:%d" % number for number in range(3000)}


@pytest.fixture(scope="module", params=LAYOUTS)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with running_cluster(LAYOUTS[request.param]) as running:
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
])  # fmt: skip
def test_errors_are_those_of_redis(clients: list[Resp], words: tuple[str, ...], code: str) -> None:
    reply = clients[0].call(*words)
    assert isinstance(reply, hiredis.ReplyError) and str(reply).startswith(code)


def test_nothing_is_left_of_what_was_flushed(cluster: Cluster, clients: list[Resp]) -> None:
    for client, command in ((clients[0], ("FLUSHALL",)), (clients[-1], ("FLUSHDB", "ASYNC"))):
        client.call("SET", "late", 1)
        assert client.call(*command) == b"OK"
        cluster.wait_quiet()
        for other, node in zip(clients, cluster.nodes, strict=True):
            assert other.call("DBSIZE") == 0 and other.call("RANDOMKEY") is None and other.call("KEYS", "*") == []
            with node.store() as store:
                assert store.call("DBSIZE") == 0


def test_a_node_that_is_away_leaves_no_gap(cluster: Cluster, clients: list[Resp]) -> None:
    if len(cluster.nodes) == 1:
        pytest.skip("nobody else has its keys")
    fill(cluster)
    cursor, found = clients[0].call("SCAN", 0, "COUNT", 500)
    cluster.nodes[0].kill()
    others = clients[1:]
    wait_for(lambda: others[0].call("DBSIZE") == len(KEYS), 20, "another rack to be asked")
    while cursor != b"0":
        reply = random.choice(others).call("SCAN", cursor, "COUNT", 500)
        assert isinstance(reply, list), reply
        cursor, found = reply[0], found + reply[1]
    assert set(found) == KEYS
    assert others[0].call("FLUSHALL") == b"OK"
    cluster.nodes[0].start()
    cluster.wait_quiet()
    wait_for(lambda: cluster.nodes[0].call("DBSIZE") == 0, 20, "what it had to be gone")
    with cluster.nodes[0].store() as store:
        wait_for(lambda: store.call("DBSIZE") == 0, 20, "what it had to be gone")
