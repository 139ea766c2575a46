"""The rollbacks of docs/upgrading.md, with real nodes of earlier releases. Clients write before and after each."""

import shutil
import subprocess
from functools import partial

import pytest

from tests.kit.cluster import LAYOUTS, is_in_sync
from tests.kit.nodes import wait_for
from tests.kit.releases import (
    LAST,
    LAST_WITH_FANOUT,
    LEADS_TEXT,
    earlier_cluster,
    install,
    install_current,
    is_ready,
    program,
)
from tests.kit.scenarios.rolling_upgrade import SETTINGS, Ledger
from tests.kit.transfers import succeeds

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ROUNDS = 20


def upgrade_under_writes(cluster, nodes, **settings):
    with Ledger(cluster.nodes) as ledger:
        for node in nodes:
            ledger.wait_for_more(ROUNDS)
            node.stop()
            install_current(node)
            node.conf |= settings
            node.start(timeout_s=60)
            wait_for(partial(is_ready, node), 60, f"{node} to catch up")
        ledger.wait_for_more(ROUNDS)
    return ledger


def start_all(cluster, release):
    for node in cluster.nodes:
        install(node, release)
        node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready(120)


def problems_after_more_writes(cluster, ledger):
    with ledger.resumed():
        ledger.wait_for_more(5 * ROUNDS)
    ledger.wait_equal(cluster)
    with ledger.connect(cluster.nodes[0]) as client:
        return list(ledger.problems(client))


def has_no_waiting_writes(node):
    return not any(row["records"] for row in node.status()["hints"])


@pytest.mark.parametrize("upgraded", [2, 3])
def test_a_pinned_cluster_goes_back_to_fan_out_with_its_data(upgraded):
    with earlier_cluster(LAST_WITH_FANOUT, LAYOUTS["1x3"], **SETTINGS) as cluster:
        ledger = upgrade_under_writes(cluster, cluster.nodes[:upgraded], replication="fanout")
        wait_for(lambda: all(map(has_no_waiting_writes, cluster.nodes)), 60, "the hints", poll_s=1)
        ledger.wait_equal(cluster)
        for node in cluster.nodes:
            node.stop()
            node.conf.pop("replication", None)
        before = {node: node.log().count(LEADS_TEXT) for node in cluster.nodes}
        start_all(cluster, LAST_WITH_FANOUT)
        # Until then, that release writes without a common primary, and its replicas can differ.
        wait_for(lambda: all(node.log().count(LEADS_TEXT) > count for node, count in before.items()), 60, "primaries")
        assert problems_after_more_writes(cluster, ledger) == []


def test_a_cluster_goes_back_to_the_last_release_by_a_restore(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with earlier_cluster(LAST, LAYOUTS["1x3"], **SETTINGS) as cluster:
        ledger, conf = upgrade_under_writes(cluster, cluster.nodes), cluster.nodes[0].conf_path
        wait_for(lambda: all(map(is_in_sync, cluster.nodes)), 60, "all replicas to be in sync")
        succeeds("backup", "create", tmp_path / "backups", "--conf", conf)
        succeeds("backup", "verify", tmp_path / "backups")
        for node in cluster.nodes:
            node.stop()
            shutil.move(node.conf["data_dir"], node.directory / "newer")
        start_all(cluster, LAST)
        wait_for(lambda: all(map(is_in_sync, cluster.nodes)), 60, "the leaders", poll_s=0.5)
        subprocess.run([program(LAST), "restore", tmp_path / "backups", "--verify", "--conf", conf], check=True)
        assert problems_after_more_writes(cluster, ledger) == []
