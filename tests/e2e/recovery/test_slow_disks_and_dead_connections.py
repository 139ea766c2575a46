"""Disks and connections that return no error, but answer late or never."""

import contextlib
import subprocess

import pytest
import redis

from tests.e2e.log.stage import leader_first, log_stage
from tests.e2e.recovery.test_lost_disks import kill
from tests.kit.load.fault_proxy import FaultProxy
from tests.kit.nodes import wait_for

pytestmark = pytest.mark.slow
EXTERNAL_PORT = 6390
QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
SLOW_SYNC = b"""
#include <unistd.h>
int fsync(int fd) { if (!access(MARK, F_OK)) usleep(1500000); return 0; }
int fdatasync(int fd) { return fsync(fd); }
"""


def wait_written(node):
    with node.connect(30) as client:
        wait_for(lambda: client.call("SET", "k", "v") == b"OK", 45, "a quorum write", poll_s=0.2)


def test_a_leader_is_elected_although_a_vote_takes_longer_to_store_than_a_peer_may_be_silent(tmp_path):
    library, mark = tmp_path / "slow.so", tmp_path / "slow"
    command = ["gcc", "-shared", "-fPIC", f'-DMARK="{mark}"', "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=SLOW_SYNC, check=True)

    def prepare(nodes):
        for node in nodes:
            node.environ["LD_PRELOAD"] = str(library)

    with log_stage(prepare=prepare, peer_silence_ms=500, **QUORUM) as stage:
        leader, follower, _ = leader_first(stage.cluster)
        wait_written(follower)
        mark.touch()
        kill(leader)
        wait_written(follower)
        mark.unlink()


@pytest.fixture
def proxied():
    """Yield a cluster, and the proxies between its nodes and their external datastores."""
    proxies = []
    with contextlib.ExitStack() as stack:

        def prepare(nodes):
            for node in nodes:
                options = "--bind", node.host, "--port", str(EXTERNAL_PORT), "--protected-mode", "no", "--save", ""
                server = subprocess.Popen(["redis-server", *options], cwd=node.directory, stdout=subprocess.DEVNULL)
                stack.enter_context(server)
                stack.callback(server.kill)
                proxies.append(stack.enter_context(FaultProxy((node.host, EXTERNAL_PORT))))
                node.conf["servers"] = ["{}:{}:1".format(*proxies[-1].address)]

        with log_stage(prepare=prepare, **QUORUM) as stage:
            yield stage.cluster, proxies


def test_replicas_replace_connections_on_which_their_datastores_never_answer(proxied):
    cluster, proxies = proxied
    for proxy in proxies:
        proxy.abandon()
    wait_written(cluster.nodes[0])


def test_a_full_datastore_does_not_execute_a_late_write_of_a_replaced_connection(proxied):
    cluster, proxies = proxied
    leader, follower, _ = leader_first(cluster)
    proxy = proxies[cluster.nodes.index(follower)]
    with leader.connect(30) as client, redis.Redis(*proxy.target) as store:
        assert client.call("RPUSH", "list", "a") == 1
        wait_for(lambda: store.exists("list"), 45, "the first write")
        store.config_set("maxmemory", 1)
        proxy.hold(b"$1\r\n3\r\n$5\r\nRPUSH")  # as arguments of the script that a full datastore gets
        assert client.call("RPUSH", "list", "b") == 2
        assert proxy.has_held.wait(45)
        wait_for(lambda: store.llen("list") == 2, 45, "the write on a new connection")
        proxy.release()
        assert proxy.has_released.wait(45)
        assert client.call("RPUSH", "list", "c") == 3
        wait_for(lambda: store.lindex("list", -1) == b"c", 45, "the last write")
        assert store.lrange("list", 0, -1) == [b"a", b"b", b"c"]
