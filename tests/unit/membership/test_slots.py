"""Ranges of slots for clients of Redis Cluster."""

from dataclasses import replace

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.errors import ConfigError
from dynomite_mp.membership.slots import Member, SlotMap
from dynomite_mp.membership.topology import Node

PLACES = {"a1": 5000, "a2": 15000, "b1": 8191, "b2": 16383}


def ranges(rack, away=()):
    nodes = (Node("dc", name[0], name, 8101, (token,), is_local=name == "a1") for name, token in PLACES.items())
    found = SlotMap([Member(node, 8102, node.host not in away) for node in nodes], rack).slots()
    return [(first, last, " ".join(owner[0] for owner in owners)) for first, last, *owners in found]


@pytest.mark.parametrize("rack", ["a", "", "no such"])
def test_each_rack_is_cut_by_its_own_tokens_and_the_rest_wraps(rack):
    assert ranges(rack) == [(0, 5000, "a1 b1"), (5001, 8191, "a2 b1"), (8192, 15000, "a2 b2"), (15001, 16383, "a1 b2")]


def test_who_is_away_is_left_out_and_no_slot_is():
    assert ranges("b", ["b1"]) == [(0, 5000, "a1"), (5001, 8191, "a2"), (8192, 15000, "b2 a2"), (15001, 16383, "b2 a1")]
    assert ranges("b", ["a2", "b1", "b2"]) == [(0, 16383, "a1")]


@pytest.mark.parametrize("fault", [{"is_there": False}, {"is_reachable": False, "is_reader": False}])
@pytest.mark.parametrize(("away", "listed"), [("c", "ab"), ("bc", "acb")])
def test_a_client_that_needs_a_quorum_is_never_given_only_a_minority(fault, away, listed):
    members = [Member(Node("dc", name, name, 8101, (0,), is_local=name == "a"), 8102, True) for name in "abc"]
    slots = SlotMap([replace(one, **fault) if one.host in away else one for one in members], "c", needs_quorum=True)
    assert [owner[0] for owner in slots.slots()[0][2:]] == list(listed)
    assert all(f" {name}:8102@" in slots.nodes() for name in listed)


def test_the_mode_needs_the_hash_of_those_clients():
    given = {"listen": "127.0.0.1:1", "dyn_listen": "127.0.0.1:2", "tokens": "0", "cluster_mode": "slots"}
    with pytest.raises(ConfigError, match="redis_slot"):
        build(given)
    assert build(given | {"hash": "redis_slot", "hash_tag": "{}"}).cluster_mode.value == "slots"
