"""Which node has answered, and which side serves keys when the nodes place them differently."""

import pytest

from dynomite_mp.membership.profiles import (
    Databases,
    Profile,
    other_member,
    outvoted_by,
    outvoted_on_databases,
    profile_in,
)
from dynomite_mp.membership.topology import Node

OWN, OTHER = ("redis", "murmur", "{}"), ("redis", "murmur", "")


def peer(placement, has_keys=False, is_sharded=True):
    return Profile("10.0.0.2:8101", "dc/r2/0", placement, is_sharded, has_keys)


@pytest.mark.parametrize(
    ("has_keys", "peers", "serves"),
    [
        (False, [peer(OWN), peer(OTHER)], True),
        (False, [peer(OTHER), peer(OTHER)], False),
        (False, [peer(OTHER)], False),
        (True, [peer(OTHER)] * 5, True),
        (False, [peer(OWN, True), *[peer(OTHER)] * 5], True),
        (False, [peer(OWN), peer(OTHER, True)], False),
        (True, [peer(OWN), peer(OTHER, True)], True),
        (False, [peer(OTHER, True, is_sharded=False)], True),
        (False, [peer(("memcache", *OWN[1:]), True, is_sharded=False)], False),
    ],
)
def test_stored_keys_prevail_and_then_the_larger_side(has_keys, peers, serves):
    assert (outvoted_by(OWN, has_keys, peers) is None) == serves


@pytest.mark.parametrize(
    ("host", "address", "place", "is_other"),
    [
        ("b.example", "c.example:8101", "dc/r3/0", True),
        ("b.example", "0.0.0.0:8101", "dc/r3/0", True),
        ("b.example", "10.0.0.2:8101", "dc/r2/0", False),
        ("b.example", "b.example:8101", "dc/r2/7", False),
        ("b.example", "c.example:8101", "", False),
        ("10.0.0.2", "0.0.0.0:8101", "dc/r2/7", False),
    ],
)
def test_a_node_with_another_address_and_another_place_is_another_member(host, address, place, is_other):
    assert bool(other_member(Node("dc", "r2", host, 8101, (0,)), Profile(address, place, OWN, True, True))) == is_other


def test_a_profile_that_cannot_be_read_counts_as_none():
    assert profile_in(peer(OWN).packed()) == peer(OWN)
    assert [profile_in(packed) for packed in (b"", b"\xc1", b"\x05", peer(("redis",)).packed())] == [None] * 4


@pytest.mark.parametrize(
    ("own", "others", "serves"),
    [
        ((16, False), [(1, True)], False),
        ((1, True), [(16, False)], True),
        ((1, True), [(16, False)] * 2, False),
        ((16, False), [(1, True), (16, False)], True),
        ((16, False), [(1, False)] * 2, True),
        ((1, False), [(1, True)] * 2, True),
    ],
)
def test_one_side_serves_if_a_node_must_not_change_the_databases_of_another(own, others, serves):
    peers = [profile_in(Profile("", "", OWN, False, True, databases=Databases(*one)).packed()) for one in others]
    assert (outvoted_on_databases(Databases(*own), True, peers) is None) == serves
