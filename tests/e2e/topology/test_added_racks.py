"""Racks that are added without `topology` never leave two majorities that have no node in common."""

import hiredis
import pytest

from tests.e2e.log.stage import stored
from tests.e2e.topology.test_guards import is_refused_at_start
from tests.kit.damage import lose_disk
from tests.kit.nodes import seed_line, wait_for
from tests.kit.scenarios.moves import PATIENT, fill, read, started

THREE_RACKS = {"dc1": {"r1": 1, "r2": 1, "r3": 1}}


def filled(members):
    values = fill(members[0], 20)
    wait_for(lambda: all((node.directory / "data" / "cluster-map.json").exists() for node in members), 30)
    return values


def new_racks(nodes, members, **conf):
    place = {"datacenter": "dc1", "tokens": members[0].conf["tokens"], "dyn_seeds": list(map(seed_line, members))}
    return [nodes.make(**PATIENT, **place, rack=rack, **conf) for rack in ("r4", "r5")]


def test_a_node_refuses_seeds_whose_majority_can_do_without_the_former_one(nodes):
    first, second, last = members = started(nodes, THREE_RACKS, datastore_persistence="aof_everysec")
    values, (fourth, fifth) = filled(members), new_racks(nodes, members)
    last.stop()
    for listed in (first, second, fourth, fifth), (first, fourth):
        last.conf["dyn_seeds"] = list(map(seed_line, listed))
        assert is_refused_at_start(last)
    last.conf["dyn_seeds"] = list(map(seed_line, (first, second, fourth)))
    last.start()
    assert read(first, list(values)) == values


@pytest.mark.slow
def test_gossip_adds_two_racks_to_three(nodes):
    members = started(nodes, THREE_RACKS, enable_gossip="true")
    values, new = filled(members), new_racks(nodes, members, enable_gossip="true")
    for node in new:
        node.start(wait=False)
    for node in new:
        node.wait_ready(60)
    wait_for(lambda: all(len(node.status()["replicas"]) == 5 for node in members), 30)
    for node in new:  # the later one refuses requests until it has heard that it is added
        wait_for(lambda node=node: isinstance(node.call("mget", *values), list), 30)
        assert read(node, list(values)) == values


def test_a_node_on_a_new_disk_gets_no_keys_while_its_seeds_allow_two_leaders(nodes):
    first, second, last = members = started(nodes, THREE_RACKS, datastore_persistence="aof_everysec")
    values, new = filled(members), new_racks(nodes, members)
    last.stop()
    lose_disk(last)
    last.conf["dyn_seeds"] = list(map(seed_line, (first, second, *new)))
    last.start(wait=False)
    wait_for(lambda: "`dyn_seeds` adds dc1/r4, dc1/r5" in last.log(), 30)
    assert first.call("SET", "later", 1) == b"OK"
    wait_for(lambda: read(second, ["later"]), 30, "the write at DC_ONE to reach another rack")
    assert isinstance(last.call("GET", "later"), hiredis.ReplyError) and stored(last, "EXISTS", "later") == 0
    last.stop()
    last.conf["dyn_seeds"] = list(map(seed_line, (first, second)))
    last.start()
    assert read(last, list(values)) == values
