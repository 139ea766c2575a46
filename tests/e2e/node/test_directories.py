"""A node's files belong to that node: no copy of them acts for it, and no routine cleanup takes them away."""

import os
import shutil
import signal
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from dynomite_mp import checked_files
from dynomite_mp.config.reading import runtime_name
from dynomite_mp.enums import ExitCode
from dynomite_mp.ipc.segment import forget
from dynomite_mp.local_cluster.cluster import LocalCluster
from dynomite_mp.local_cluster.layout import Layout
from dynomite_mp.node.identity import NodeIdentity, last_start
from dynomite_mp.workers.cluster_view import read_stored
from dynomite_mp.workers.gossip import address_changes
from dynomite_mp.workers.io.log.files import identity_of
from tests.kit.admin_port import document, get
from tests.kit.cluster import is_in_sync
from tests.kit.nodes import PEER_PORT, seed_line, wait_for
from tests.kit.scenarios import moves

PAIRS = [word for number in range(40) for word in (f"key{number}", number)]
DUPLICATE = "serves no keys, because another process is the member"


def start_all(some):
    for node in some:
        node.start(wait=False)
    for node in some:
        node.wait_ready(60)


def write_at(node):
    wait_for(lambda: node.call("MSET", *PAIRS) == b"OK", 30, f"a write at {node}")


def wait_for_finding(node, text):
    wait_for(lambda: text in str(document(node, "/health/cluster")["findings"]), 30, text, poll_s=0.3)


def refuses_keys(node):
    return all("datastore or identity" in str(node.call("SET", key, "lost")) for key in PAIRS[::2])


def cloned(nodes, racks, *, has_map=False, **conf):
    """Return a stopped member, its running peer, and a stopped clone of the member."""
    member, peer = made = nodes.cluster({"dc1": racks}, **conf)
    start_all(made)
    write_at(member)
    wait_for(lambda: read_stored(member.directory / "data").pinned, 30, "the stored tokens")
    if has_map:
        moves.change(member, add=moves.start_waiting(nodes, member, [("dc1", "r3")]))
    member.stop()
    clone = nodes.make()
    clone.conf = member.conf | clone.conf
    shutil.copytree(member.directory / "data", clone.directory / "data")
    return member, peer, clone


def test_a_clone_serves_no_keys_until_the_peers_use_it_as_the_member(nodes):
    member, peer, clone = cloned(nodes, {"r1": 2}, io_workers=2)
    member.start()
    write_at(peer)
    clone.start()
    wait_for_finding(clone, DUPLICATE)
    assert refuses_keys(clone)
    assert get(clone, "/health/ready")[0] == 503
    write_at(member)
    member.stop()
    assert refuses_keys(clone)
    peer.conf["dyn_seeds"] = [seed_line(clone)]
    peer.restart()
    write_at(clone)
    assert DUPLICATE not in member.log() + peer.log()


@pytest.mark.parametrize(("last_address", "has_map"), [("", False), ("0.0.0.0:8101", True)], ids=["old", "wildcard"])
def test_a_clone_that_starts_first_gives_way_to_the_member(nodes, last_address, has_map):
    member, peer, clone = cloned(nodes, {"r1": 1, "r2": 1}, has_map=has_map, write_consistency="DC_QUORUM")
    NodeIdentity.next(clone.directory / "data", last_address)
    clone.conf["join"] = peer.conf["dyn_listen"]
    del clone.conf["tokens"], clone.conf["dyn_seeds"]
    clone.start().logged("is connected", 30)
    member.start()
    clone.logged(DUPLICATE, 30)
    assert refuses_keys(clone)
    write_at(member)
    assert DUPLICATE not in member.log() + peer.log()


def test_a_clone_without_peers_serves_only_on_the_operators_word(nodes):
    _, peer, clone = cloned(nodes, {"r1": 1, "r2": 1})
    peer.stop()
    for _ in range(2):  # a restart must not make the address its own
        assert refuses_keys(clone.start())
        clone.stop()
    allowed = clone.command("recover", "--moved", "--conf", str(clone.conf_path))
    assert allowed.returncode == 0 and "the peers' dyn_seeds" in allowed.stdout
    write_at(clone.start())


@pytest.mark.parametrize("is_image", [False, True])
def test_a_clone_does_not_replace_a_member_that_is_down(nodes, is_image):
    member, peer, clone = cloned(nodes, {"r1": 2}, enable_gossip=True)
    if is_image:  # it keeps the inodes, so only the member's later start tells
        last = last_start(data := clone.directory / "data")
        replace(last, location=last.location._replace(directory=str(identity_of(data)))).write(data)
        seen = peer.log().count(up := f"{member.host}:{PEER_PORT}: up")
        member.start()
        wait_for(lambda: peer.log().count(up) > seen, 30, "the gossip about that start")
        member.stop()
    clone.start().logged("has this node's id", 30)
    assert refuses_keys(clone)
    write_at(member.start())
    assert refuses_keys(clone)


@pytest.mark.parametrize("is_image", [True, False], ids=["image", "new disk"])
def test_a_returning_original_does_not_undo_the_writes_of_its_successor(nodes, is_image):
    conf = {"enable_gossip": True, "write_consistency": "DC_QUORUM", "read_consistency": "DC_QUORUM"}
    original, current, stale = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **conf)
    start_all(made)
    write_at(original)
    original.stop()
    successor = elsewhere(nodes, original, with_disk=False)
    if is_image:
        last = last_start(data := shutil.copytree(original.directory / "data", successor.directory / "data"))
        replace(last, location=last.location._replace(directory=str(identity_of(data)))).write(data)
    write_at(successor.start())
    wait_for(lambda: is_in_sync(successor), 30, "the successor to catch up")
    stale.logged(f"peer {successor.host}:{PEER_PORT} is connected", 30)
    stale.stop()
    wait_for(lambda: successor.call("SET", "later", "kept") == b"OK", 30, "a write at two replicas")
    successor.stop()
    current.stop()
    start_all([stale, original])
    original.logged("counts in no clean election", 30)
    current.start()
    wait_for(lambda: original.call("MGET", "key1", "later") == [b"1", b"kept"], 30, "all writes")
    assert "has been this member" not in successor.log() + current.log() + stale.log()


def elsewhere(nodes, node, *, with_disk):
    """Return a node with the same settings at a new address."""
    own = "listen", "dyn_listen", "stats_listen", "data_dir", "runtime_dir"
    other = nodes.make(**{key: value for key, value in node.conf.items() if key not in own})
    if with_disk:
        (node.directory / "data").rename(other.directory / "data")
    return other


@pytest.mark.parametrize("with_disk", [True, False], ids=["moved", "replaced"])
def test_an_old_copy_does_not_replace_a_member_that_has_another_address_by_now(nodes, with_disk):
    former, peer, clone = cloned(nodes, {"r1": 2}, enable_gossip=True)
    member = elsewhere(nodes, former, with_disk=with_disk).start()
    keys = [f"key{number * 977}" for number in range(12)]
    wait_for(lambda: all(peer.call("SET", key, "later") == b"OK" for key in keys), 30, "writes in both shards")
    member.stop()
    assert refuses_keys(clone.start())
    member.start()
    wait_for(lambda: all(peer.call("GET", key) == b"later" for key in keys), 30, "the later writes")


def test_a_peer_that_follows_only_its_seeds_cannot_confirm_a_recognised_clone(nodes):
    """A second clone does that too, until it has its first topology from gossip."""
    _, _, clone = cloned(nodes, {"r1": 1, "r2": 1}, enable_gossip=True)
    other = nodes.start(datacenter="dc2", rack="r1", tokens="0", dyn_seeds=[seed_line(clone)])
    clone.conf["dyn_seeds"] = [*clone.conf["dyn_seeds"], seed_line(other)]
    clone.start().logged("has this node's id", 30)
    other.logged(f"peer {clone.host}:{PEER_PORT} is connected", 30)
    assert refuses_keys(clone)
    assert last_start(clone.directory / "data").has_moved


def test_a_node_that_has_moved_alone_does_not_wait_for_its_first_peer(nodes):
    former = nodes.start(datacenter="dc1", rack="r1", tokens="0")
    write_at(former)
    wait_for(lambda: read_stored(former.directory / "data").pinned, 30, "the stored tokens")
    former.stop()
    node = elsewhere(nodes, former, with_disk=True).start()
    node.stop()
    node.conf["dyn_seeds"] = [seed_line(nodes.make(datacenter="dc2", rack="r1", tokens="0"))]
    assert not refuses_keys(node.start())


def test_a_node_moves_to_another_address_with_its_disk(nodes):
    member, _, moved = cloned(nodes, {"r1": 1, "r2": 1}, enable_gossip=True, write_consistency="DC_QUORUM")
    shutil.rmtree(moved.directory / "data")
    (member.directory / "data").rename(moved.directory / "data")
    write_at(moved.start())
    moved.logged("counts in no clean election")  # the disk could be an older image
    wait_for(lambda: not last_start(moved.directory / "data").has_moved, 30, "the stored address")


def test_all_io_workers_serve_after_another_datacenter_has_confirmed_the_address(nodes):
    moved, peer = nodes.cluster({"dc1": {"r1": 1}, "dc2": {"r1": 1}})
    moved.conf["io_workers"] = 2
    peer.start(wait=False)
    write_at(moved.start())
    wait_for(lambda: read_stored(moved.directory / "data").pinned, 30, "the stored tokens")
    moved.stop()
    last = last_start(data := moved.directory / "data")
    replace(last, location=last.location._replace(port=PEER_PORT + 10)).write(data)
    moved.start()
    wait_for(lambda: all(moved.call("GET", "key1") == b"1" for _ in range(30)), 30, "reads at both workers")


def test_the_default_runtime_dir_of_earlier_releases_leads_to_the_datastore(nodes):
    with tempfile.TemporaryDirectory(dir="/tmp") as session:
        node = nodes.make(runtime_dir=None, environ={"XDG_RUNTIME_DIR": session, "RUNTIME_DIRECTORY": ""})
        node.runtime_dir = Path(session, "dynomite-mp", runtime_name(PEER_PORT, node.directory / "data"))
        (node.runtime_dir / "spill").mkdir(parents=True)  # left by an earlier release
        write_at(node.start())
        with node.store() as store:
            assert store.call("GET", "key1") == b"1"
        node.runtime_dir = node.runtime_dir.resolve()
    assert (node.runtime_dir / "datastore.sock").exists()


def test_commands_find_a_node_that_has_another_default_runtime_dir(nodes):
    with tempfile.TemporaryDirectory(dir="/tmp") as other:
        node = nodes.start(runtime_dir=None, environ={"RUNTIME_DIRECTORY": other})
        assert node.command("reload", "--conf", str(node.conf_path)).returncode == 0
        node.stop()


def test_health_names_a_deleted_runtime_dir(node):
    assert "runtime_dir" not in str(document(node, "/health/cluster")["findings"])
    shutil.rmtree(node.runtime_dir)
    wait_for_finding(node, f"runtime_dir {node.runtime_dir} has been deleted")


def test_a_new_node_refuses_a_copy_of_a_members_data_dir(nodes):
    member, _ = made = nodes.cluster({"dc1": {"r1": 2}})
    for node in made:
        node.start()
    write_at(member)
    wait_for(lambda: read_stored(member.directory / "data").pinned, 30, "the stored tokens")
    member.stop()
    clone = nodes.make()
    clone.conf.pop("tokens", None)
    clone.conf |= {"datacenter": "dc1", "rack": "r1", "join": f"{member.host}:{PEER_PORT}"}
    shutil.copytree(member.directory / "data", clone.directory / "data")
    for _ in range(2):  # a refused start must not make the directory its own
        assert clone.start(wait=False).wait() == ExitCode.CONFIG_INVALID
    clone.logged(f"belongs to the node {member.host}:{PEER_PORT}")
    refused = clone.command("recover", "--moved", "--conf", str(clone.conf_path))
    assert refused.returncode == ExitCode.FAILURE and "belongs to the node" in refused.stderr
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


def test_a_copy_of_the_cluster_with_one_original_seed_changes_no_key(nodes):
    conf = {"enable_gossip": True, "write_consistency": "DC_QUORUM", "read_consistency": "DC_QUORUM"}
    members, copies = (nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **conf) for _ in range(2))
    start_all(members)
    write_at(members[0])
    for member, copy in zip(members, copies, strict=True):
        member.stop()
        shutil.copytree(member.directory / "data", copy.directory / "data")
        write_at(member.start())
    start_all(copies)
    wait_for(lambda: copies[0].call("SET", "key1", "copy") == b"OK", 30, "a write at the copy")
    files = [copy.directory / "data" / address_changes.FILE for copy in copies]
    wait_for(lambda: all(len(checked_files.read(file)["counts"]) == 3 for file in files), 30, "the stored counts")
    wait_for(lambda: not any(last_start(file.parent).has_moved for file in files), 30, "the stored addresses")
    for copy in copies:
        copy.stop()
    members[0].stop()
    wait_for(lambda: members[2].call("SET", "later", "kept") == b"OK", 30, "a write after the copy")
    copies.pop()
    for copy, other in zip(copies, reversed(copies), strict=True):
        copy.conf["dyn_seeds"] = [seed_line(other), seed_line(members[2])]
    start_all(copies)
    copies[0].logged("its gossip is ignored", 30)
    members[0].start()
    for member in members:
        wait_for(lambda one=member: one.call("MGET", "key1", "later") == [b"1", b"kept"], 30, "the original keys")
