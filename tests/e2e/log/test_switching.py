"""How a cluster comes to run the replication log, and how it stops running it."""

import contextlib
import itertools
import socket
import time
from functools import partial
from pathlib import Path

import hiredis
import pytest

from dynomite_mp.protocol.dnode.frames import DnodeFramer, ExtensionFields, encode_frame, pack_extension
from dynomite_mp.protocol.dnode.header import (
    DNODE_REQ,
    EXTENSION_LEADER,
    EXTENSION_ORIGIN,
    EXTENSION_RESENT,
    EXTENSION_TIMESTAMP,
)
from dynomite_mp.protocol.log.entries import RESERVED
from tests.e2e.log.stage import PATIENT, at_level, is_error, stored, wait_role
from tests.kit.cluster import Cluster, is_normal, many, primary_first
from tests.kit.nodes import PEER_PORT, seed_line, wait_for
from tests.kit.scenarios.rolling_upgrade import SETTINGS, upgrade

GOSSIP = {"replication": "log", "enable_gossip": True, "datacenter": "dc1", "tokens": "0", **PATIENT}
WRITTEN = {"fields": EXTENSION_TIMESTAMP | EXTENSION_ORIGIN, "origin_node": 99, "origin_boot": 1, "conflict_class": 3}


def test_racks_that_join_a_lone_node_by_gossip_get_its_keys(nodes):
    first = nodes.start(rack="r1", **GOSSIP)
    with first.connect() as client:
        many(client, [(b"RPUSH", b"k%d" % number, b"a") for number in range(100)])
    members = [first]
    for length, rack in enumerate(("r2", "r3"), 1):
        node = nodes.start(rack=rack, dyn_seeds=[seed_line(first)], **GOSSIP)
        members.append(node)
        wait_role(node, "follower")
        assert node.call("RPUSH", "k0", "b") == length + 1
        Cluster(members).wait_equal()
        assert Cluster(members).keys_held() == 100 * len(members)


@pytest.mark.slow
def test_a_node_that_joins_by_gossip_neither_serves_nor_keeps_keys_before_it_knows_its_cluster(nodes):
    first = nodes.start(rack="r1", **GOSSIP)
    assert first.call("INCR", "n") == 1
    node = nodes.start(rack="r2", dyn_seeds=[seed_line(first)], **GOSSIP)
    with node.connect(30) as client:
        assert client.call("GET", "n") == b"1"
        assert client.call("INCR", "n") == 2
    Cluster([first, node]).wait_equal()


@pytest.mark.slow
def test_a_gossip_node_that_restarts_alone_does_not_take_itself_for_a_majority(nodes):
    first = nodes.start(rack="r1", **GOSSIP)
    others = [nodes.start(rack=rack, dyn_seeds=[seed_line(first)], **GOSSIP) for rack in ("r2", "r3")]
    cluster = Cluster([first, *others])
    wait_for(lambda: all(len(node.status()["replicas"]) == 3 for node in cluster.nodes), 30, "three replicas")
    cluster.wait_leading()
    assert first.call("INCR", "n") == 1
    for node in cluster.nodes:
        node.stop()
    first.start()
    with at_level(first, "DC_QUORUM") as client:
        assert is_error(client.call("INCR", "n"), "nothing was executed")
        for node in others:
            node.start()
        cluster.wait_leading()
        assert client.call("INCR", "n") == 2


@pytest.mark.slow
def test_a_cluster_goes_from_fanout_to_the_log_and_back_and_keeps_its_keys(nodes):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **PATIENT))
    for number, replication in enumerate(("fanout", "log", "fanout", "log"), 1):
        for node in cluster.nodes:
            node.conf["replication"] = replication
        cluster.start()
        cluster.wait_leading()
        node = cluster.nodes[number % 3]
        assert (node.call("INCR", "n"), node.call("RPUSH", f"list{number}", "a")) == (number, 1)
        cluster.wait_equal()
        assert cluster.keys_held() == 3 * (1 + number)
        wait_for(lambda: all(map(is_normal, cluster.nodes)), 30, "all nodes to be NORMAL")
        for node in cluster.nodes:
            has_position = any(key.startswith(RESERVED) for key in stored(node, "KEYS", "*"))
            assert has_position == (Path(node.conf["data_dir"]) / "log").exists() == node.has_log
        for node in cluster.nodes:
            node.stop()


@pytest.mark.slow
@pytest.mark.parametrize("is_at_once", [True, False], ids=["at once", "one by one"])
def test_a_cluster_that_forms_by_gossip_from_one_seed_has_one_log_for_each_shard(nodes, is_at_once):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 2, "r2": 2, "r3": 2}}, replication="log", enable_gossip=True))
    seed = cluster.nodes[0]
    for node in cluster.nodes:
        node.conf["dyn_seeds"] = [] if node is seed else [seed_line(seed)]
        node.start(wait=not is_at_once)
    for node in cluster.nodes:
        node.wait_ready()
        wait_for(lambda node=node: len(node.status()["replicas"]) == 6, 30, "two shards")
    cluster.wait_leading()
    assert [node.call("DBSIZE") for node in cluster.nodes] == [0] * 6
    assert [node.call("INCR", cluster.key_of(node, f"n{node.host}")) for node in cluster.nodes] == [1] * 6
    cluster.wait_equal()
    assert [node.call("DBSIZE") for node in cluster.nodes] == [6] * 6


def test_a_pinned_node_keeps_new_nodes_on_fan_out_and_is_named_in_their_status(nodes):
    first, second, other = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}})
    other.conf["replication"] = "fanout"
    for node in (first, second, other):
        node.start()
        if node is first:  # alone, it has begun with the log
            wait_for(lambda: first.status()["replication"] == "log")
            second.conf["replication"] = "fanout"
    wait_for(lambda: "r2/0@dc1 has `replication: fanout`" in first.status()["fanout_reason"], 30)
    assert "replication: fan-out, because r2" in first.command("status", "--conf", str(first.conf_path)).stdout
    assert [first.call("INCR", "n"), first.call("PFADD", "seen", "a"), first.call("MSET", "k", "v")] == [1, 1, b"OK"]
    Cluster([first, second, other]).wait_equal()


def test_one_node_cannot_leave_the_log_alone_and_keeps_its_position(nodes):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **PATIENT | SETTINGS))
    cluster.start()
    cluster.wait_leading()
    first, _, pinned = cluster.nodes
    assert first.call("INCR", "deleted") == 1
    cluster.wait_equal()
    pinned.stop()
    assert first.call("DEL", "deleted") == 1
    pinned.conf["replication"] = "fanout"
    pinned.start(wait=False)
    assert pinned.wait(60) != 0 and "runs the replication log" in pinned.log()
    del pinned.conf["replication"]
    pinned.start()
    cluster.wait_leading()
    cluster.wait_equal()
    assert stored(pinned, "EXISTS", "deleted") == 0 and "full sync" not in pinned.log()


def test_a_cluster_switches_to_the_log_while_clients_write(nodes):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, replication="fanout", **SETTINGS, **PATIENT))
    cluster.start()
    _, problems = upgrade(cluster, lambda node: node.conf.pop("replication"), rounds=20)
    assert not problems


def ask(node, key, sequence, flags):
    timestamp = time.time_ns() // 1_000_000 << 16
    data = pack_extension(
        ExtensionFields(clock=timestamp, timestamp=timestamp, flags=flags, sequence=sequence, **WRITTEN)
    )
    with socket.create_connection((node.host, PEER_PORT), 30) as sock:
        sock.sendall(encode_frame(1, DNODE_REQ, hiredis.pack_command(("RPUSH", key, "a")), version=2, data=data))
        framer = DnodeFramer()
        return next(frame for part in iter(partial(sock.recv, 4096), b"") for frame in framer.feed(part)).payload


def test_the_primary_leads_for_an_earlier_release_that_has_no_replica_of_the_key(nodes):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, replication="fanout", **PATIENT))
    cluster.start()

    def pushed_once():
        """Until the nodes have heard of each other, they may differ on the primary."""
        sequence = next(sequences)
        replies = [ask(node, sequence, sequence, EXTENSION_LEADER) for node in cluster.nodes]
        return sequence if [reply[:1] for reply in sorted(replies)] == [b"-", b"-", b":"] else None

    sequences = itertools.count(1)
    key = wait_for(pushed_once, 30)
    wait_for(lambda: all(stored(node, "LLEN", key) == 1 for node in cluster.nodes))
    for node in cluster.nodes:  # as after a lost reply
        ask(node, key, key, EXTENSION_RESENT)
        assert stored(node, "LLEN", key) == 1


def test_the_hint_of_a_node_that_has_stopped_does_not_change_the_primary(nodes):
    def agreed_primary():
        found = {primary_first(cluster.nodes[at:] + cluster.nodes[:at])[0] for at in range(3)}
        return found.pop() if len(found) == 1 else None

    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, replication="fanout", **PATIENT))
    cluster.start()
    wait_for(lambda: all("this node has caught up" in node.log() for node in cluster.nodes), 30)
    primary = wait_for(agreed_primary, 30)
    before = primary.log().count("this node has caught up")
    assert ask(primary, "jobs", 1, EXTENSION_RESENT) == b":1\r\n"
    wait_for(lambda: primary.log().count("this node has caught up") > before, 30)
    assert wait_for(agreed_primary, 30) is primary


def test_a_node_that_has_not_heard_its_peers_leads_for_no_earlier_release(nodes):
    cluster = Cluster(nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, replication="fanout", **PATIENT))
    *others, last = cluster.nodes
    for node in others:
        node.start()
    wait_for(lambda: all("this node has caught up" in node.log() for node in others), 30)
    last.start(wait=False)
    replies = set()

    def has_started():
        with contextlib.suppress(ConnectionRefusedError):
            replies.add(ask(last, "jobs", 1, EXTENSION_LEADER)[:1])
        return "serving clients" in last.log()

    wait_for(has_started, 30, poll_s=0.001)
    assert replies == {b"-"}
