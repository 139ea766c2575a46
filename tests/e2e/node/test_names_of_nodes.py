"""Nodes that know each other by different texts, as seeds with names of the DNS do, or `dyn_listen: 0.0.0.0`."""

from collections.abc import Iterator

import pytest

from tests.kit.nodes import PEER_PORT, AddressBlock, Node, Nodes, wait_for

RACKS = ("rack1", "rack2", "rack3")


def other_text(host: str) -> str:
    """The same address as the resolver reads it, too: its last two bytes as one number."""
    first, second, third, fourth = map(int, host.split("."))
    return f"{first}.{second}.{third * 256 + fourth}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    with AddressBlock.acquire() as block:
        nodes = Nodes(block, tmp_path_factory.mktemp("names"))
        try:
            made = nodes.cluster({"dc1": dict.fromkeys(RACKS, 1)})
            for node in made:
                node.conf["dyn_seeds"] = [
                    f"{other_text(other.host)}:{PEER_PORT}:{other.conf['rack']}:dc1:0"
                    for other in made
                    if other is not node
                ]
                node.start(wait=False)
            for node in made:
                node.wait_ready()
            yield made
        finally:
            nodes.destroy()


def test_what_only_a_lead_can_do_works_through_each(cluster: list[Node]) -> None:
    for number, node in enumerate(cluster):
        with node.connect() as client:
            wait_for(lambda client=client: client.call("SET", "ready", 1, "NX") in (b"OK", None), 10, "a lead")
            assert client.call("SET", f"lock:{number}", "mine", "NX") == b"OK"
            assert client.call("RPUSH", f"jobs:{number}", "a", "b") == 2
            assert client.call("LPOP", f"jobs:{number}") == b"a"
            assert client.call("EVAL", "return redis.call('incr', KEYS[1])", 1, f"count:{number}") == 1


def test_a_node_that_was_away_gets_what_it_missed(cluster: list[Node]) -> None:
    first, *_, last = cluster
    last.stop()
    with first.connect() as client:
        for number in range(100):
            assert client.call("INCR", f"missed:{number % 10}") == number // 10 + 1
    last.start()
    with last.connect() as client:
        assert [client.call("GET", f"missed:{number}") for number in range(10)] == [b"10"] * 10
    with last.store() as store:
        wait_for(lambda: [store.call("GET", f"missed:{number}") for number in range(10)] == [b"10"] * 10)


def test_seeds_that_say_otherwise_are_named(nodes: Nodes) -> None:
    """A datacenter in other letters, a mistyped token: each would have keys that the other looks for elsewhere."""
    one, other = nodes.cluster({"dc1": {"rack1": 1, "rack2": 1}})
    one.conf["dyn_seeds"] = [f"{other.host}:{PEER_PORT}:rack2:DC1:0"]
    other.conf["dyn_seeds"] = [f"{one.host}:{PEER_PORT}:rack1:dc1:5"]
    for node in (one, other):
        node.start()
    for node, peer, text in (
        (one, other, "is at dc1/rack2/0, not at DC1/rack2/0"),
        (other, one, "is at dc1/rack1/0, not at dc1/rack1/5"),
    ):
        node.logged(f"peer {peer.host}:{PEER_PORT} {text}")
        wait_for(lambda node=node, text=text: any(text in problem for problem in node.status()["problems"]), 5, text)
        assert f"! {peer.host}" in node.command("status", "--conf", str(node.conf_path)).stdout


def test_a_node_that_returns_elsewhere_gets_what_was_kept_for_its_place(nodes: Nodes) -> None:
    made = nodes.cluster({"dc1": dict.fromkeys(RACKS, 1)})
    for node in made:
        node.start(wait=False)
    for node in made:
        node.wait_ready()
    *stay, away = made
    with stay[0].connect() as client:
        for number in range(100):
            assert client.call("SET", f"moved:{number}", "old") == b"OK"
        wait_for(lambda: away.call("GET", "moved:99") == b"old")
        away.stop()
        for number in range(100):
            assert client.call("SET", f"moved:{number}", "new") == b"OK"
    back = nodes.make(datacenter="dc1", rack="rack3", tokens="0", data_dir=away.conf["data_dir"])
    back.conf["dyn_seeds"] = away.conf["dyn_seeds"]
    for node in stay:
        seeds = node.conf["dyn_seeds"]
        assert isinstance(seeds, list)
        node.conf["dyn_seeds"] = [seed.replace(away.host + ":", back.host + ":") for seed in seeds]
        node.restart()
    back.start()
    with back.connect() as client:
        assert [client.call("GET", f"moved:{number}") for number in range(100)] == [b"new"] * 100
    with back.store() as store:
        wait_for(lambda: [store.call("GET", f"moved:{number}") for number in range(100)] == [b"new"] * 100)
    wait_for(lambda: not [row for node in stay for row in node.status()["hints"] if row["records"]], 10, "empty queues")
