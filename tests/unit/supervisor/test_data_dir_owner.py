"""Which changes of address a node may make with its data_dir."""

from dataclasses import replace

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.node.identity import NodeIdentity
from dynomite_mp.replication.log.shards import member_of
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.supervisor.checks import check
from dynomite_mp.workers.cluster_view import write_stored

OLD, NEW = "10.0.0.1:8101", "10.0.0.9:8101"
MEMBER = {
    "listen": "127.0.0.1:8102", "dyn_listen": OLD, "datacenter": "dc1", "rack": "r1", "tokens": "1",
    "dyn_seeds": ["10.0.0.2:8101:r1:dc1:1000"], "servers": ["127.0.0.1:6379:1"],
}  # fmt: skip


@pytest.mark.parametrize(
    ("has_map", "last_address", "changes", "is_refused"),
    [
        (True, OLD, {"dyn_listen": NEW}, True),
        (False, OLD, {"dyn_listen": NEW, "tokens": "500"}, True),
        (False, OLD, {"dyn_listen": NEW}, False),
        (True, OLD, {}, False),
        (True, OLD, {"dyn_listen": "0.0.0.0:8101"}, False),
        (True, OLD, {"dyn_listen": NEW, "advertise": OLD}, False),
        (True, NEW, {"dyn_listen": NEW}, False),
        (True, "", {"dyn_listen": NEW}, False),
    ],
)
def test_a_node_does_not_act_as_a_member_at_another_address(tmp_path, has_map, last_address, changes, is_refused):
    topology = configured_topology(build(MEMBER))
    known, stored = ClusterMap.of_topology(topology), Stored(id=member_of(topology.local))
    write_stored(tmp_path, replace(stored, map=known) if has_map else replace(stored, pinned=known.nodes))
    NodeIdentity.next(tmp_path, last_address)
    config = build(MEMBER | changes | {"data_dir": str(tmp_path)})
    if is_refused:
        with pytest.raises(TopologyError, match=f"belongs to the node {OLD}"):
            check(config)
    else:
        check(config)
