"""With gossip, a cluster that has keys takes a new rack only as a whole, and forgets a node that it has refused."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from dynomite_mp.workers.cluster_view import read_stored
from tests.e2e.topology.test_guards import HALF, alerts, has_stored_tokens, refuses
from tests.kit.cluster import contents, many
from tests.kit.nodes import seed_line, wait_for
from tests.kit.scenarios.moves import PATIENT, address, crash, fill, is_ready, order, read, started

pytestmark = pytest.mark.slow
GOSSIP = PATIENT | {"enable_gossip": "true", "write_consistency": "DC_QUORUM", "read_consistency": "DC_QUORUM"}


def with_keys(nodes, layout):
    members = started(nodes, layout, **GOSSIP)
    values = fill(members[0], 100)
    wait_for(lambda: all(map(has_stored_tokens, members)), 30)
    return members, values


def pinned(node):
    return {one.address for one in read_stored(node.directory / "data").pinned}


@pytest.mark.parametrize(
    ("layout", "place"),
    [({"dc1": {"r1": 2}}, "dc1"), ({"dc1": {"r1": 2}, "dc2": {"r1": 1}}, "dc1"), ({"dc1": {"r1": 2}}, "dc2")],
    ids=["a second rack", "a rack beside another datacenter", "a datacenter"],
)
def test_a_rack_of_two_nodes_counts_only_when_both_run(nodes, layout, place):
    members, values = with_keys(nodes, layout)
    new = [nodes.make(**GOSSIP, datacenter=place, rack="r2", tokens=one.conf["tokens"]) for one in members[:2]]
    for node, other in zip(new, reversed(new), strict=True):
        node.conf["dyn_seeds"] = [seed_line(one) for one in (*members, other)]
    new[0].start()
    for member in members:
        member.logged(f"member {address(new[0])}: joined", 30)
    wait_for(lambda: {"address": address(new[0]), "state": "waiting"} in order(members[0])["others"], 30)
    values |= fill(members[1], 150)
    assert read(members[0], list(values)) == values
    assert all(pinned(node) == set(map(address, members)) for node in members)
    new[1].start()
    wait_for(lambda: len(contents(new[0])) + len(contents(new[1])) == len(values) and all(map(is_ready, new)), 60)
    assert [read(node, list(values)) for node in (*members, *new)] == [values] * (len(members) + 2)


def increment_new_keys(node, name, stop):
    keys = []
    with node.connect(30) as client:
        while not stop.wait(0.001):
            new = [b"%s:%d" % (name, len(keys) + number) for number in range(5)]
            assert many(client, [(b"incr", key) for key in new]) == [1] * len(new)
            keys += new
    return keys


@pytest.mark.parametrize("place", ["dc1", "dc2"], ids=["a rack", "a datacenter"])
def test_writes_count_once_while_a_cluster_of_one_rack_gets_replicas(nodes, place):
    members, _ = with_keys(nodes, {"dc1": {"r1": 2}})
    stop, seeds = Event(), [seed_line(one) for one in members]
    with ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(increment_new_keys, node, b"%d" % at, stop) for at, node in enumerate(members * 3)]
        try:
            new = nodes.start(**GOSSIP, datacenter=place, rack="r2", dyn_seeds=seeds, tokens=HALF)
            wait_for(lambda: is_ready(new) and all(address(new) in pinned(one) for one in members), 60)
        finally:
            stop.set()
    keys = [key for client in clients for key in client.result()]
    wait_for(lambda: len(read(new, keys)) == len(keys), 30)
    assert [set(read(node, keys).values()) for node in (members[0], new)] == [{b"1"}] * 2


@pytest.mark.parametrize("is_stopped_first", [True, False], ids=["after its stop", "while it runs"])
def test_a_refused_node_keeps_no_machine_from_being_replaced(nodes, is_stopped_first):
    (first, _, dead), values = with_keys(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}})
    seeds = {"datacenter": "dc1", "dyn_seeds": [seed_line(first)]}
    refused = nodes.start(**GOSSIP, **seeds, rack="r1", tokens=HALF)
    wait_for(lambda: "keeps the stored ones" in alerts(first), 30)
    crash(dead)
    if is_stopped_first:
        crash(refused)
        wait_for(lambda: "keeps the stored ones" not in alerts(first), 60)
    new = nodes.start(**GOSSIP, **seeds, rack="r3", tokens=dead.conf["tokens"])
    if not is_stopped_first:
        wait_for(lambda: "disagree about the tokens" in alerts(new) and refuses(new), 60)
        crash(refused)
    wait_for(lambda: len(contents(new)) == len(values) and is_ready(new), 60)
    assert wait_for(lambda: address(new) in pinned(first), 30) and read(new, list(values)) == values
