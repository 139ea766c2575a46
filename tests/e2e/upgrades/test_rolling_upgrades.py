"""Rolling upgrades under writes, from real nodes of earlier releases."""

import os
from pathlib import Path

import pytest

from dynomite_mp.datastore import managed
from tests.kit.cluster import LAYOUTS, is_in_sync, primary_first
from tests.kit.nodes import wait_for
from tests.kit.releases import LAST, RELEASES, earlier_cluster, install_current
from tests.kit.scenarios.rolling_upgrade import MEMCACHED_SETTINGS, SETTINGS, upgrade

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.parametrize("release", RELEASES)
def test_every_write_command_is_replicated_and_no_acknowledged_write_is_lost(release, monkeypatch):
    """While the last rack of two nodes is upgraded, one shard has only new nodes, and one of them executes."""
    if newest := managed.bundled_binary():  # it knows the most commands
        monkeypatch.setenv("PATH", f"{Path(newest).parent}:{os.environ['PATH']}")
    with earlier_cluster(release, LAYOUTS["3x2"], **SETTINGS) as cluster:
        assert upgrade(cluster, install_current, 20, sends_every_write=True)[1] == []


@pytest.mark.parametrize("release", RELEASES)
def test_no_acknowledged_write_to_memcached_is_lost(release):
    with earlier_cluster(release, LAYOUTS["1x3"], **MEMCACHED_SETTINGS) as cluster:
        assert upgrade(cluster, install_current, 20)[1] == []


def test_move_and_copy_reach_the_followers_and_watches_of_an_earlier_leader():
    with earlier_cluster(LAST, LAYOUTS["1x3"], **SETTINGS) as cluster:
        node = primary_first(cluster.nodes)[1]
        node.stop()
        install_current(node)
        node.start()
        wait_for(lambda: is_in_sync(node), 60, "the upgraded follower")
        with node.connect(30) as client, node.connect(30) as watcher:
            assert [watcher.call("SELECT", 1), watcher.call("WATCH", "k"), watcher.call("MULTI")] == [b"OK"] * 3
            assert client.call("RPUSH", "k", "job") == client.call("COPY", "k", "copy", "DB", 1) == 1
            assert client.call("MOVE", "k", 1) == 1
            assert [watcher.call("DEL", "k"), watcher.call("EXEC")] == [b"QUEUED", None]
        cluster.wait_equal(1)
