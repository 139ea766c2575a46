"""Gossip adds a rack only while the majorities of all nodes overlap."""

import pytest

from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.moves.cluster_map import MapNode, layout_of
from dynomite_mp.replication.moves.pinning import admitted, rings_of

NODES = tuple(MapNode(f"r{at}/0@dc1", "dc1", f"r{at}", f"host{at}", 8101, (0,)) for at in range(5))


@pytest.mark.parametrize(
    ("racks_at_others", "is_added"),
    [((3, 3, 5), False), ((3, 0, 5), False), ((4, 3, 5), True), ((4, 4, 0), True)],
    ids=str,
)
def test_a_fifth_rack_waits_until_most_have_added_the_fourth(racks_at_others, is_added):
    counts = zip(NODES[1:], (*racks_at_others, 5), strict=True)
    reports = {node.address: Report(rings=rings_of(layout_of(NODES[:count], 0))) for node, count in counts if count}
    assert admitted(NODES[:4], NODES[0].id, NODES[4:], reports, needs_reports=True) == NODES[4:] * is_added
