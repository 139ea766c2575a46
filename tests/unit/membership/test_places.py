"""Names of nodes among nodes: the same node has different addresses at two of them."""

from dynomite_mp.membership.places import Places
from dynomite_mp.membership.topology import Node


def places(*hosts: str) -> Places:
    return Places(Node("dc1", f"r{number}", host, 8101, (number,)) for number, host in enumerate(hosts))


def test_a_node_is_known_whatever_its_address_is_here():
    here, there = places("0.0.0.0", "db2.example"), places("10.0.0.1", "10.0.0.2")
    question = ["copy", [b"key"], ["db2.example:8101"], "0.0.0.0:8101", 1]
    assert there.addressed(here.named(question)) == ["copy", [b"key"], ["10.0.0.2:8101"], "10.0.0.1:8101", 1]


def test_what_names_no_node_stays():
    question = ["ping", "0.0.0.0", 5, None, [], ["dc1"], [1, 2]]
    assert places("10.0.0.1").named(question) == places("10.0.0.1").addressed(question) == question


def test_a_place_that_is_unknown_leaves_an_address_that_means_the_same_to_all():
    here, there = places("0.0.0.0", "10.0.0.2", "::"), places("10.0.0.1")
    assert there.addressed(here.named(["lead", "10.0.0.2:8101"])) == ["lead", "10.0.0.2:8101"]
    assert there.addressed(here.named(["lead", "[::]:8101"])) == ["lead", "@dc1/r2/2 [::]:8101"]
