"""A node gives way to running nodes that its seeds are missing, unless those may just be being removed."""

import pytest

from dynomite_mp.replication.moves.cluster_map import MapNode, layout_of
from dynomite_mp.replication.moves.pinning import outnumbering


@pytest.mark.parametrize(
    ("listed", "running", "gives_way"),
    [
        ("a@near", "", False),
        ("a@near", "b@near", True),
        ("a@near", "a@far", True),
        ("a@near b@near", "c@near", False),
        ("a@near b@near", "b@near c@near", False),
        ("a@near b@near", "c@near d@near", True),
        ("a@near b@near", "a@far b@far c@far", False),
        ("a@near a@far b@far", "b@near", True),
    ],
)
def test_a_node_gives_way_to_half_of_its_datacenter(listed, running, gives_way):
    nodes = tuple(MapNode(one, one.partition("@")[2], one[0], one, 1, (0,)) for one in listed.split())
    assert bool(outnumbering(layout_of(nodes, 0), "near", running.split())) == gives_way
