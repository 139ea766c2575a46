"""A restore does not take a partitioned node's keys for those of the cluster."""

import json
from contextlib import closing

import pytest

from dynomite_mp.backup.cluster import Access, Cluster
from dynomite_mp.backup.progress import Progress
from dynomite_mp.backup.target import open_target
from dynomite_mp.cli.console import load
from dynomite_mp.errors import BackupError
from dynomite_mp.node.connections import admin_port
from tests.kit.cluster import LAYOUTS, primary_first, rest, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.transfers import at, fails, succeeds


def reached(node):
    return sum(bool(row["report"]) for row in json.loads(rest(node, "/health/cluster"))["nodes"])


def test_a_partitioned_node_replaces_no_keys(tmp_path, monkeypatch):
    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        *majority, isolated = primary_first(cluster.nodes)
        assert isolated.call("SET", "old", 1) == b"OK"
        cluster.wait_equal()
        succeeds("backup", "create", tmp_path, *at(isolated))
        for node in majority:
            rest(node, f"/peer/down/{isolated.host}")
            rest(isolated, f"/peer/down/{node.host}")
        wait_for(lambda: reached(isolated) == 1, 30)
        restore = "restore", tmp_path, "--replace", "--consistency", "dc_one"
        succeeds(*restore, *at(majority[0]))  # first, because a reply of an isolated leader would block it
        assert "--replace would leave" in fails(*restore, *at(isolated))
        access = Access([admin_port(load(str(majority[0].conf_path)))])
        with closing(open_target(Cluster(access), "DC_ONE", Progress())) as target:
            for node in majority:
                node.stop()
            monkeypatch.setattr("dynomite_mp.backup.target.PATIENCE_S", 2)
            with pytest.raises(BackupError):  # a listing does not fail over to it
                list(target.keys(0, None))
        assert "--replace would leave" in fails(*restore, *at(isolated))


@pytest.mark.parametrize(
    ("layout", "data_store", "level"),
    [
        (LAYOUTS["1x2"], "redis", "DC_ONE"),
        (LAYOUTS["1x2"], "memcache", "DC_QUORUM"),
        ({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, "redis", "DC_QUORUM"),
    ],
)
def test_an_empty_node_does_not_show_that_unreachable_nodes_are_empty(tmp_path, layout, data_store, level):
    with running_cluster(layout, data_store=data_store, peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        near, remote = cluster.nodes
        succeeds("backup", "create", tmp_path, *at(near))
        restore = "restore", tmp_path, "--consistency", level, *at(near)
        succeeds(*restore)
        remote.stop()
        for extra in (("--dry-run",), ()):
            assert "may have keys" in fails(*restore, *extra)
        assert "--replace would leave" in fails(*restore, "--replace")
        assert "about to write" in str(succeeds(*restore, "--merge")["notes"])  # it follows the rehearsal
