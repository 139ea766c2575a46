"""A cluster of one rack runs no log until its first change. Its nodes are restored from before that."""

import filecmp
import shutil
import signal
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.workers.cluster_view import read_stored, write_stored
from dynomite_mp.workers.io.log.files import claim, is_claimed
from tests.kit import damage
from tests.kit.load.bare_store import BareStore
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.scenarios.moves import QUICK, change, crash, fill, read, start_waiting, started, wait_stable

pytestmark = pytest.mark.slow

CONF = QUICK | {"datastore_persistence": "aof_everysec"}


@pytest.fixture
def stores():
    with BareStore() as one, BareStore() as other, BareStore() as third, BareStore() as fourth:
        yield one, other, third, fourth


def servers_of(store):
    return [f"{store.host}:{store.port}:1"]


def call(store, *words):
    with Resp(store.host, store.port) as client:
        return client.call(*words)


def grown(nodes):
    """Return the nodes, of which the first two have copies from before the change, and the keys."""
    old = started(nodes, {"dc1": {"r1": 2}}, **CONF)
    values = fill(old[1], 60)
    wait_for(lambda: all(read_stored(damage.data_dir(node)).pinned for node in old))
    for node in old:
        node.stop()
        damage.keep_copy(node)
        node.start()
    new = start_waiting(nodes, old[0], [("dc1", "r1")])
    change(old[0], add=new)
    return [*old, *new], values


def with_lost_disk(nodes, stores):
    """Return two stopped racks with external datastores. The first has lost its data_dir after the change."""
    (first,) = started(nodes, {"dc1": {"r1": 1}}, servers=servers_of(stores[0]), **CONF)
    fill(first, 10)
    (second,) = start_waiting(nodes, first, [("dc1", "r2")], servers=servers_of(stores[1]))
    change(first, add=[second])
    for node in first, second:
        node.stop()
    damage.lose_disk(first)
    return first, second


def set_aside_at(node):
    return b"".join(path.read_bytes() for path in damage.data_dir(node).glob("set-aside*"))


def test_a_replaced_machine_takes_no_write_before_it_has_asked_for_the_map(nodes):
    (first, second, _), _ = grown(nodes)
    crash(first)
    damage.lose_disk(first)
    first.start(wait=False)
    wait_for(lambda: first.call("set", "first", "v") == b"OK", 30)
    assert read_stored(damage.data_dir(first)).map and second.call("get", "first") == b"v"
    wait_stable(first, 30)
    assert not set_aside_at(first)


@pytest.mark.parametrize("fault", [damage.restore_copy, damage.lose_disk])
def test_a_node_saves_the_writes_that_it_takes_before_it_learns_of_the_change(nodes, fault):
    (first, *others), _ = grown(nodes)
    for node in first, *others:
        node.stop()
    fault(first)
    first.start()
    keys = [key for key in (b"late:%d" % number for number in range(40)) if first.call("set", key, "v") == b"OK"]
    for node in others:
        node.start()
    wait_for(lambda: read_stored(damage.data_dir(first)).map and set_aside_at(first), 30)
    wait_stable(first, 60)
    missing = [key for key in keys if others[0].call("get", key) != b"v"]
    assert missing and all(key in set_aside_at(first) for key in missing)
    wait_for(lambda: first.call("dbsize") == len(first.call("keys", "*")), 30)


@pytest.mark.parametrize("has_other_keys", [False, True])
def test_an_external_datastore_is_synced_only_if_it_began_empty(nodes, stores, has_other_keys):
    first, second = with_lost_disk(nodes, stores)
    if has_other_keys:
        call(stores[2], "set", "other", "v")
    first.conf["servers"] = servers_of(stores[2])
    first.write_conf()
    first.start()
    assert first.call("set", "late", "v") == b"OK"
    first.restart()
    second.start(wait=False)
    wait_for(lambda: b"late" in set_aside_at(first), 30)
    if has_other_keys:
        wait_for(lambda: "not from this cluster" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)
        assert call(stores[2], "exists", "other", "late", "filler:0") == 2
    else:
        wait_for(lambda: call(stores[2], "mget", "late", "filler:0") == [None, b"value:0"], 30)


def restored(nodes, servers, write, restore=damage.restore_copy, *, has_aborted=False, **conf):
    """Return two stopped racks. The first has a data_dir from before the change."""
    conf |= CONF | {"write_consistency": "DC_QUORUM"}
    (first,) = started(nodes, {"dc1": {"r1": 1}}, servers=servers[0], **conf)
    write(first, b"filler")
    wait_for(lambda: read_stored(damage.data_dir(first)).pinned)
    first.stop()
    if has_aborted:
        stored = read_stored(damage.data_dir(first))
        aborted = ClusterMap(0, 0, 0, stored.pinned).begun(stored.pinned, (), 0, 7).aborted()
        write_stored(damage.data_dir(first), replace(stored, map=aborted, pinned=()))
    first.start()
    damage.keep_copy(first)
    (second,) = start_waiting(nodes, first, [("dc1", "r2")], servers=servers[1])
    change(first, add=[second])
    wait_for(lambda: write(first, b"last"), 30)
    second.stop()
    first.stop()
    restore(first)
    return first, second


def restore_changed_files(node):
    shutil.rmtree(damage.data_dir(node) / "log")
    restore_beside_logs(node)


def restore_beside_logs(node):
    """Restore the copy as rsync does."""
    own, copy = damage.data_dir(node), node.directory / "copy"
    for path in filter(Path.is_file, copy.iterdir()):
        if not ((own / path.name).exists() and filecmp.cmp(path, own / path.name, shallow=False)):
            shutil.copy(path, own)


def set_in_redis(node, key):
    with node.connect() as client:
        return client.call("set", key, "v") == b"OK"


@pytest.mark.parametrize("fault", ["copy", "changed files", "beside logs", "aborted change", "new disk", "rollback"])
def test_a_node_takes_no_write_behind_the_position_of_a_change_that_it_does_not_know(nodes, stores, fault):
    restores = {"changed files": restore_changed_files, "beside logs": restore_beside_logs}
    servers, restore = [*map(servers_of, stores)], restores.get(fault, damage.restore_copy)
    first, second = restored(nodes, servers, set_in_redis, restore, has_aborted=fault == "aborted change")
    if fault == "new disk":
        damage.lose_disk(first)
    elif fault == "rollback":
        claim(damage.data_dir(first))
        assert first.command("recover", "--restored", "--conf", str(first.conf_path)).returncode == 0
    for _ in range(2):
        first.start(wait=False)
        wait_for(lambda: "cluster-map.json" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)
        assert not set_in_redis(first, b"late")
        first.stop()
    first.start(wait=False)
    second.start(wait=False)
    wait_for(lambda: set_in_redis(first, b"later"), 30)
    wait_for(lambda: [call(one, "mget", "last", "late", "later") for one in stores[:2]] == [[b"v", None, b"v"]] * 2, 30)
    assert not set_aside_at(first)


def test_a_restored_node_keeps_its_position_if_its_peer_answers_before_its_datastore(nodes, stores):
    first, second = restored(nodes, [*map(servers_of, stores)], set_in_redis)
    second.start(wait=False)
    stores[0].process.send_signal(signal.SIGSTOP)
    try:
        count = first.log().count("serving clients")
        first.start(wait=False)
        wait_for(lambda: first.log().count("serving clients") > count, 30)
    finally:
        stores[0].process.send_signal(signal.SIGCONT)
    wait_for(lambda: set_in_redis(first, b"later") and call(stores[1], "get", "later"), 30)
    wait_stable(first, 30)
    assert not set_aside_at(first)


def test_a_node_takes_no_write_behind_the_position_in_a_managed_datastore(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, **CONF)
    fill(first, 10)
    (second,) = start_waiting(nodes, first, [("dc1", "r2")])
    change(first, add=[second])
    for node in first, second:
        node.stop()
    damage.keep_copy(first)
    damage.lose_disk(first)
    first.start()
    first.stop()
    damage.restore_copy(first, "datastore")
    first.start(wait=False)
    wait_for(lambda: "cluster-map.json" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)
    assert not set_in_redis(first, b"late")
    second.start(wait=False)
    wait_for(lambda: first.call("mget", "filler:0", "late") == [b"value:0", None], 30)
    assert not set_aside_at(first)
    for node in first, second:
        node.stop()
    shutil.rmtree(damage.data_dir(first) / "log")
    for path in damage.data_dir(first).glob("cluster-map.json*"):
        path.unlink()
    first.start(wait=False)
    wait_for(lambda: "cluster-map.json" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)


@pytest.mark.parametrize("racks", [{"r1": 2}, {"r1": 2, "r2": 1}], ids=["one rack", "two racks"])
def test_a_new_disk_serves_the_keys_that_a_removal_has_added_to_its_tokens(nodes, stores, racks):
    members = nodes.cluster({"dc1": racks}, **CONF)
    for node, store in zip(members, stores, strict=False):
        node.conf["servers"] = servers_of(store)
        node.write_conf()
        node.start(wait=False)
    first, removed, *others = members
    wait_for(lambda: all(set_in_redis(first, b"key:%d" % number) for number in range(60)), 30)
    (new,) = start_waiting(nodes, first, [("dc2", "r1")], servers=servers_of(stores[3]))
    change(first, add=[new], remove=[removed])
    for node in removed, new, *others, first:
        node.stop()
    damage.lose_disk(first)
    count = first.log().count("topology change that this node does not know")
    first.start(wait=False)
    wait_for(lambda: first.log().count("topology change that this node does not know") > count, 30)
    for node in new, *others:
        node.start(wait=False)
    wait_for(lambda: first.call("exists", *(b"key:%d" % number for number in range(60))) == 60, 30)


def test_a_node_without_a_log_scans_its_managed_datastore_again_after_a_rollback(nodes):
    (node,) = started(nodes, {"dc1": {"r1": 1}}, **CONF)
    node.stop()
    assert is_claimed(folder := damage.data_dir(node) / "datastore")
    assert node.command("recover", "--restored", "--conf", str(node.conf_path)).returncode == 0
    assert not is_claimed(folder)


@pytest.mark.parametrize("racks", [{"r1": 1}, {"r1": 1, "r2": 1}], ids=["one rack", "two racks"])
def test_a_node_that_has_lost_only_its_map_keeps_its_log_and_its_unsent_deletion(nodes, racks):
    first, *others = started(nodes, {"dc1": racks}, **CONF)
    fill(first, 10)
    (remote,) = start_waiting(nodes, first, [("dc2", "r1")])
    change(first, add=[remote])
    remote.stop()
    wait_for(lambda: first.call("del", "filler:0") == 1, 30)
    for node in first, *others:
        node.stop()
        for path in damage.data_dir(node).glob("cluster-map.json*"):
            path.unlink()
    for node in first, *others:
        node.start(wait=False)
    wait_for(lambda: "cluster-map.json" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)
    remote.start(wait=False)
    wait_for(lambda: [node.call("exists", "filler:0", "filler:1") for node in (first, remote)] == [1, 1], 30)
    assert not set_aside_at(first)


@pytest.mark.parametrize("map_left", ["none", "earlier change", "same change"])
def test_a_node_keeps_a_later_log_although_no_position_shows_its_change(nodes, map_left):
    first, remote = started(nodes, {"dc1": {"r1": 1}, "dc2": {"r1": 1}}, **CONF)
    fill(first, 10)
    wait_for(lambda: read_stored(damage.data_dir(first)).pinned)
    others = [remote]
    for datacenter in ("dc3", "dc4") if map_left == "earlier change" else ("dc3",):
        before = read_stored(damage.data_dir(first))
        others += start_waiting(nodes, first, [(datacenter, "r1")])
        change(first, add=others[-1:])
    for node in others:
        node.stop()
    wait_for(lambda: set_in_redis(first, b"unsent"), 30)
    first.stop()
    after = read_stored(damage.data_dir(first))
    for path in damage.data_dir(first).glob("cluster-map.json*"):
        path.unlink()
    if map_left == "same change":
        begun = ClusterMap(0, 0, 0, before.pinned).begun(after.map.nodes, (), 0, after.map.cluster)
        write_stored(damage.data_dir(first), replace(after, map=begun))
    elif map_left == "earlier change":
        write_stored(damage.data_dir(first), before)
    damage.lose_datastore(first)
    first.start(wait=False)
    wait_for(lambda: "cluster-map.json" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)
    assert not set_in_redis(first, b"late")
    for node in others:
        node.start(wait=False)
    wait_for(lambda: first.call("get", "filler:0") == b"value:0", 30)
    wait_for(lambda: any(b"unsent" in path.read_bytes() for path in damage.data_dir(first).glob("lost-writes/*")), 30)


def test_an_added_node_that_has_lost_only_its_map_keeps_its_log_and_its_unsent_deletion(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, **CONF)
    fill(first, 10)
    (added,) = start_waiting(nodes, first, [("dc2", "r1")])
    change(first, add=[added])
    first.stop()
    wait_for(lambda: added.call("del", "filler:0") == 1, 30)
    added.stop()
    for path in damage.data_dir(added).glob("cluster-map.json*"):
        path.unlink()
    count = added.log().count("serving clients")
    added.start(wait=False)
    wait_for(lambda: added.log().count("serving clients") > count, 30)
    first.start(wait=False)
    wait_for(lambda: [node.call("exists", "filler:0", "filler:1") for node in (first, added)] == [1, 1], 30)


@pytest.mark.parametrize("is_noticed", [True, False])
def test_the_replicas_of_a_cache_end_equal(nodes, is_noticed):
    def ask(host, port, request):
        with socket.create_connection((host, port), 30) as connection:
            connection.sendall(request)
            return connection.recv(1 << 16)

    def write(node, key):
        return ask(node.host, CLIENT_PORT, b"set %b 0 0 1\r\nv\r\n" % key) == b"STORED\r\n"

    def items():
        return {ask(one.host, one.port, b"get filler last late later\r\n") for one in caches}

    with BareMemcached() as one, BareMemcached() as other:
        caches = one, other
        first, second = restored(nodes, [[one.server] for one in caches], write, data_store=1)
        if not is_noticed:
            claim(damage.data_dir(first))
        first.start(wait=False)
        assert wait_for(lambda: [write(first, b"late")], 30) == [not is_noticed]
        second.start(wait=False)
        wait_for(lambda: read_stored(damage.data_dir(first)).map and write(first, b"later"), 30)
        wait_for(lambda: len(found := items()) == 1 and b"later" in found.pop(), 30)


def test_no_replica_continues_from_a_position_that_it_has_written_behind(nodes, stores):
    first, second = restored(nodes, [*map(servers_of, stores)], set_in_redis)
    claim(damage.data_dir(first))  # as after a rollback of the whole disk, which the node cannot notice
    first.start()
    assert first.call("set", "late", "v") == b"OK"
    first.restart()
    second.start(wait=False)
    wait_for(lambda: b"late" in set_aside_at(first), 30)
    wait_for(lambda: call(stores[0], "mget", "late", "filler") == [None, b"v"], 30)
    wait_stable(first, 30)


def test_a_lost_node_leaves_the_log_if_the_others_have_undone_the_change(nodes):
    (first, lost, new), values = grown(nodes)
    later = read_stored(damage.data_dir(lost))
    for node in first, lost, new:
        crash(node)
    damage.restore_copy(first)
    stored = read_stored(damage.data_dir(first))
    begun = ClusterMap(0, 0, 0, stored.pinned).begun(later.map.nodes, (), 0, later.map.cluster)
    aborted = begun.recovered([later.id], begun.participants)
    write_stored(damage.data_dir(first), replace(stored, map=aborted))
    first.start()
    lost.start(wait=False)
    with first.store() as store:
        own = [key for key in values if store.call("exists", key)]
    wait_for(lambda: read_stored(damage.data_dir(lost)).map.generation == 0, 30)
    wait_for(lambda: lost.call("get", own[0]) == values[own[0]], 30)
    assert read(lost, own) == {key: values[key] for key in own}
    wait_for(lambda: "set aside" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)


def test_a_node_without_a_log_does_not_scan_for_positions_again_before_it_copies(nodes, stores):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, servers=servers_of(stores[0]), **CONF)
    fill(first, 10)
    (second,) = start_waiting(nodes, first, [("dc1", "r1")], servers=servers_of(stores[1]))
    assert call(stores[0], "config", "set", "slowlog-log-slower-than", "0", "slowlog-max-len", "100000") == b"OK"
    change(first, add=[second])
    commands = [row[3] for row in reversed(call(stores[0], "slowlog", "get", "-1"))]
    record = next(at for at, words in enumerate(commands) if words[:2] == [b"SET", RESERVED + b"move"])
    scans = [at for at, words in enumerate(commands) if words[0] == b"SCAN" and RESERVED + b"*" in words]
    assert record < min(scans)  # the cleanup scans too
