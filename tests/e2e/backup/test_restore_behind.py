"""A restore into a datacenter that is behind another one does not miss the keys that are still on their way."""

import json

import pytest

from dynomite_mp.backup.progress import Progress
from tests.kit.admin_port import get
from tests.kit.cluster import rest, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.transfers import at, fails, succeeds


def lag_ms(node):
    reports = (row["report"] for row in json.loads(get(node, "/health/cluster")[1])["nodes"] if row["report"])
    return max((lag["oldest_ms"] for report in reports for lag in report["lags"] if lag["name"] == "dc2"), default=0)


@pytest.mark.parametrize("replication", ["log", "fanout"])
def test_a_restore_waits_for_the_writes_of_another_datacenter_or_refuses(tmp_path, monkeypatch, replication):
    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, replication=replication, peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        ahead, behind = cluster.nodes
        ahead.call("SET", "key", "old")
        succeeds("backup", "create", tmp_path, *at(ahead))
        ahead.call("DEL", "key")
        cluster.wait_quiet()
        cluster.wait_equal()
        rest(ahead, "/peer/down/all")
        ahead.call("MSET", "key", "new", "added", "new")
        wait_for(lambda: lag_ms(behind) > 2000, 30, "the lag")

        with monkeypatch.context() as patch:
            patch.setattr("dynomite_mp.backup.currency.REMOTE_LAG_MS", 1000)
            for options in (), ("--replace",), ("--dry-run",):
                assert "behind dc1" in fails("restore", tmp_path, *options, *at(behind))
        assert ahead.call("GET", "key") == b"new"

        monkeypatch.setattr(Progress, "note", lambda _, text: "waiting for" in text and rest(ahead, "/peer/up/all"))
        succeeds("restore", tmp_path, "--replace", *at(behind))
        cluster.wait_equal()
        assert ahead.call("MGET", "key", "added") == [b"old", None]
