"""Sentinel clients while nodes are added and removed."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kit.cluster import Cluster
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.scenarios.moves import PATIENT, address, begin, change, order
from tests.kit.sentinel import SENTINEL_PORT, SERVICE, ask, fields, named_master, open_sentinel_ports


def test_sentinels_name_the_members_after_each_change(nodes, block):
    old = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, **PATIENT)
    new = nodes.make(**PATIENT, datacenter="dc1", rack="r1", join=[address(old[0])])
    open_sentinel_ports([*old, new])
    Cluster(old).start()
    new.start()
    wait_for(lambda: order(old[0])["others"], 60, "the new node to wait")

    def all_name(members):
        def named(node):
            replicas = map(fields, ask(node, "SENTINEL", "REPLICAS", SERVICE))
            return {named_master(node), *(one["ip"] for one in replicas)}

        return all(named(node) == {one.host for one in members} for node in members)

    change(old[0], add=[new])
    wait_for(lambda: all_name([*old, new]), 60, "all three nodes to be named")
    assert b"leader_ip=?" not in new.call("INFO", "replication")

    seeker = wait_for(lambda: named_master(old[0], source := block.take()) == new.host and source, 60, "a host")
    with Resp(new.host, CLIENT_PORT, 60, seeker) as client:
        assert client.call("INCR", "n") == 1
        begin(old[0], remove=[new])
        with pytest.raises(ConnectionError):
            for _ in range(6000):
                assert isinstance(client.call("INCR", "n"), int)
                time.sleep(0.01)
    wait_for(lambda: all_name(old), 60, "the remaining nodes to be named")
    assert named_master(new) is None


def test_a_master_is_named_throughout_a_change_at_a_quorum_level(nodes):
    conf = {**PATIENT, "read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
    members = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **conf)
    open_sentinel_ports(members)
    cluster = Cluster(members)
    cluster.start()
    cluster.wait_leading()
    leader = cluster.leader_of(b"k")
    asked = next(node for node in members if node is not leader)
    wait_for(lambda: named_master(asked) == leader.host, 60, "the leader to be named")
    with Resp(asked.host, SENTINEL_PORT, 60) as subscriber, ThreadPoolExecutor(1) as pool:
        subscriber.call("SUBSCRIBE", "+switch-master")
        changing = pool.submit(change, asked, remove=[leader])
        while not changing.done():
            assert named_master(asked)
            time.sleep(0.01)
        changing.result()
        _, old, _, new, _ = subscriber.reply()[2].decode().split()
        assert old == leader.host != new
