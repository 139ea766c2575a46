"""Gossip or edited seeds add a rack only while the majorities of all nodes overlap."""

import pytest

from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.moves.cluster_map import MapNode, layout_of
from dynomite_mp.replication.moves.pinning import admitted, rings_of, unsafe_racks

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


@pytest.mark.parametrize(
    ("own", "racks_at_others", "is_pinned", "added"),
    [
        (5, (3, 3), False, ["dc1/r3", "dc1/r4"]),
        (5, (3, 0), False, ["dc1/r3", "dc1/r4"]),
        (5, (3, 3), True, ["dc1/r3", "dc1/r4"]),
        (5, (3, 0), True, []),
        (5, (3, 5, 5), False, []),
        (5, (4, 4), False, []),
        (4, (3, 3), False, []),
        (2, (5,), False, []),
    ],
    ids=str,
)
def test_a_node_gives_way_to_peers_that_could_elect_without_its_majority(own, racks_at_others, is_pinned, added):
    counts = [(node, count) for node, count in zip(NODES[1:], racks_at_others, strict=False) if count]
    reports = {node.address: Report(rings=rings_of(layout_of(NODES[:n], 0)), is_pinned=True) for node, n in counts}
    assert unsafe_racks(layout_of(NODES[:own], 0), NODES[0].node(), reports, is_pinned=is_pinned) == added
