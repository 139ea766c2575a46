"""A backup has every write that was acknowledged before it began, or it fails."""

import pytest

from dynomite_mp.backup.currency import doubt_in, remote_doubt_in
from tests.kit.admin_port import document, get
from tests.kit.cluster import LAYOUTS, primary_first, rest, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.transfers import at, fails, succeeds, tool


@pytest.fixture(autouse=True)
def outdated_health(monkeypatch):
    """Health reports show nothing in the first moment of a fault."""
    for name in ("doubt_in", "remote_doubt_in", "awaited_datacenter"):
        monkeypatch.setattr(f"dynomite_mp.backup.cluster.{name}", lambda *_: "")
    for name in ("proof.LOCAL_S", "proof.REMOTE_S", "create.CURRENT_S"):
        monkeypatch.setattr(f"dynomite_mp.backup.{name}", 0.5)


def backed_up(*words):
    return wait_for(lambda: (result := tool("backup", "create", *words))["ok"] and result, 60, "a backup")


def set_links(verb, node, others):
    for other in others:
        rest(other, f"/peer/{verb}/{node.host}")
    rest(node, f"/peer/{verb}/all")


def test_the_writes_on_both_sides_of_a_partition_count(tmp_path):
    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        *majority, isolated = primary_first(cluster.nodes)
        set_links("down", isolated, majority)
        wait_for(lambda: isinstance(majority[0].call("INCR", "majority"), int), 30, "a write")
        result = backed_up(tmp_path, "--rack", isolated.conf["rack"], *at(isolated))
        assert result["keys"] == 1
        assert f"instead of the rack {isolated.conf['rack']} ({isolated.host}" in str(result["notes"])

        wait_for(lambda: isolated.call("SET", "minority", 1) == b"OK", 30, "a write at DC_ONE")
        for command in ("backup", "create"), ("restore", "--replace"):
            assert "has acknowledged writes" in fails(*command, tmp_path, *at(majority[0]))
        set_links("up", isolated, majority)
        assert backed_up(tmp_path, *at(isolated))["keys"] == 2


def test_the_writes_of_another_datacenter_count(tmp_path):
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        ahead, behind = cluster.nodes
        backed_up(tmp_path, *at(behind))
        rest(ahead, "/peer/down/all")
        assert ahead.call("INCR", "key") == 1
        for command in ("backup", "create"), ("restore", "--replace"), ("restore",):
            assert "dc1 has not delivered" in fails(*command, tmp_path, *at(behind))
        assert succeeds("backup", "create", tmp_path, "--allow-stale", *at(behind))["is_stale"]
        rest(ahead, "/peer/up/all")
        assert backed_up(tmp_path, *at(behind))["keys"] == 1


def test_another_datacenter_without_a_quorum_is_named_and_prevents_no_backup(tmp_path, monkeypatch):
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o", "r2": "o"}}, peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        healthy, survivor, dead = cluster.nodes
        assert healthy.call("INCR", "key") == 1
        dead.stop()  # the workers of a killed supervisor could still acknowledge the next write
        wait_for(lambda: survivor.call("SET", "remote", 1) == b"OK", 30, "a write at DC_ONE")
        result, note = backed_up(tmp_path, *at(healthy)), "the datacenter dc2 has no leader"
        assert result["keys"] == 1 and not result["is_stale"] and note in str(result["notes"])
        assert note in str(succeeds("export", tmp_path, tmp_path / "all.rdb")["notes"])
        assert "--replace would leave" in fails("restore", tmp_path, "--replace", *at(healthy))
        assert "--allow-stale" in fails("backup", "create", tmp_path, *at(survivor))

        def lagging_health():
            survivor.call("INCR", "counter")
            health = document(healthy, "/health/cluster")
            return "behind dc2" in remote_doubt_in(health) and not doubt_in(health)

        monkeypatch.setattr("dynomite_mp.backup.currency.REMOTE_LAG_MS", 0)
        wait_for(lambda: get(survivor, f"/recover/lost/{dead.host}")[0] == 200, 30, "the decision")
        wait_for(lagging_health, 30, "a lag that rules out no source")
