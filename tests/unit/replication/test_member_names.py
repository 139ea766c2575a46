"""A member's name gives back its datacenter, rack and token, whatever characters the names have."""

from types import SimpleNamespace

import pytest

from dynomite_mp.replication.log.shards import member_of, place_in

NAMES = ["plain", "a/b", "a@b", "a/b@c", "a/1", "a/1@b", "a/1.2@b/3@"]


@pytest.mark.parametrize("generation", [0, 3])
@pytest.mark.parametrize("rack", NAMES)
def test_a_member_names_its_place(rack, generation):
    for datacenter in NAMES:
        node = SimpleNamespace(dc=datacenter, rack=rack, tokens=(9, 7), generation=generation)
        assert place_in(member_of(node)) == (datacenter, rack, "7")
