"""What a route table says about its datacenter."""

from dynomite_mp.membership.route import RouteTable
from dynomite_mp.membership.topology import Node, Topology


def table_of(*places):
    nodes = [Node(dc, rack, f"10.0.0.{at}", 8101, (at,), is_local=at == 0) for at, (dc, rack) in enumerate(places)]
    return RouteTable(Topology.build(nodes))


def test_another_rack_or_datacenter_is_a_replica():
    assert not table_of(("dc1", "a"), ("dc1", "a")).has_replicas
    assert table_of(("dc1", "a"), ("dc1", "b")).has_replicas and table_of(("dc1", "a"), ("dc2", "a")).has_replicas


def test_a_datacenter_marks_its_writes_as_earlier_releases_do():
    assert [table_of((name, "a")).dc_mark for name in ("dc1", "us-east-1")] == [48777, 17684]
