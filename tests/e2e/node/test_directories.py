"""A node's files belong to that node: no copy of them acts for it, and no routine cleanup takes them away."""

import os
import shutil
import signal
import subprocess

import pytest

from dynomite_mp.enums import ExitCode
from dynomite_mp.ipc.segment import forget
from dynomite_mp.local_cluster.cluster import LocalCluster
from dynomite_mp.local_cluster.layout import Layout
from dynomite_mp.workers.cluster_view import read_stored
from tests.kit.nodes import PEER_PORT, wait_for


def test_a_new_node_refuses_a_copy_of_a_members_data_dir(nodes):
    member, _ = made = nodes.cluster({"dc1": {"r1": 2}})
    for node in made:
        node.start()
    pairs = [word for number in range(40) for word in (f"key{number}", number)]
    wait_for(lambda: member.call("MSET", *pairs) == b"OK", 30, "a write")
    wait_for(lambda: read_stored(member.directory / "data").pinned, 30, "the stored tokens")
    member.stop()
    clone = nodes.make()
    clone.conf.pop("tokens", None)
    clone.conf |= {"datacenter": "dc1", "rack": "r1", "join": f"{member.host}:{PEER_PORT}"}
    shutil.copytree(member.directory / "data", clone.directory / "data")
    for _ in range(2):  # a refused start must not make the directory its own
        assert clone.start(wait=False).wait() == ExitCode.CONFIG_INVALID
    clone.logged(f"belongs to the node {member.host}:{PEER_PORT}")
    member.start()


def test_a_worker_restarts_after_a_logout_has_removed_the_shared_memory(node):
    assert node.call("SET", "key", 1) == b"OK"
    pid = node.pid_of("io[0]")
    forget(node.slab_name)
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: node.log().count("io[0] is ready") == 2, 20, "the new worker")
    wait_for(lambda: node.call("GET", "key") == b"1", 30, "a read")


@pytest.fixture
def local(tmp_path):
    with LocalCluster.create(Layout.even(1, 1, 1), tmp_path / "original") as made:
        made.up()
        yield made


def test_purging_a_copy_of_a_local_cluster_leaves_the_original_its_sockets(local, tmp_path):
    shutil.copytree(local.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("data"))
    LocalCluster.open(tmp_path / "copy").down(purge=True)
    assert local.nodes[0].store_path.exists()
    local.down()
    assert not local.nodes[0].runtime_dir.exists()


@pytest.mark.skipif(not shutil.which("systemd-tmpfiles"), reason="systemd-tmpfiles is not installed")
def test_the_cleanup_of_old_temporary_files_skips_a_running_node(nodes, tmp_path_factory):
    top, node = tmp_path_factory.mktemp("t"), nodes.make()
    node.conf["runtime_dir"] = str(top / "run")
    node.start()
    (top / "other").touch()
    subprocess.run(["systemd-tmpfiles", "--clean", "-"], input=f"e {top} - - - 0\n", text=True, check=True)
    assert not (top / "other").exists()
    assert {"lock", "users-in-force"} <= {path.name for path in (top / "run").iterdir()}
