"""Writes of several clients through several nodes to the same keys: nothing is counted twice, the last one wins."""

import struct
import time

import hiredis

from dynomite_mp.proto.dnode.frames import DnodeFramer, ExtensionFields, encode_frame, pack_extension
from dynomite_mp.proto.dnode.header import DNODE_REQ, DNODE_VERSION_OURS, EXTENSION_ORIGIN, EXTENSION_STAMP
from tests.kit.cluster import running_cluster
from tests.kit.nodes import PEER_PORT, Resp, wait_for
from tests.kit.scenarios import clock_skew, races

ORDERED, WHOLE = 3, 5  # classes of writes, as peers tell them
KEY_WRITES = 14  # of the extension's map
SECOND = 1000 << 16  # of a stamp


def test_counters_are_exact_and_nobody_gets_an_error() -> None:
    """That all replicas are equal in the end, too, is what the acceptance script measures."""
    outcome = races.run(4000, kills=False, settle_s=0)
    assert not outcome.errors
    assert not outcome.wrong_counts


def test_the_last_write_wins_whatever_the_clocks_say() -> None:
    outcome = clock_skew.run(400, 3000)
    assert (outcome.wrong_here, outcome.wrong_there) == (0, 0), outcome.examples
    assert not outcome.examples


def test_what_a_lead_is_asked_reaches_the_other_datacenter_by_whichever_io_worker_it_comes() -> None:
    layout = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}
    keys = [f"count:{number}" for number in range(40)]
    with running_cluster(layout, io_workers=2) as cluster:
        clients = [node.connect() for node in cluster.nodes for _ in range(3)]
        for client in clients:
            assert all(isinstance(client.call("INCR", key), int) for key in keys)
        for node in cluster.nodes:
            with node.store() as store:
                wait_for(lambda store=store: store.call("MGET", *keys) == [b"%d" % len(clients)] * len(keys), 10)
        for client in clients:
            client.close()


def ask_as_peer(peer: Resp, stamp: int, number: int, klass: int, *words: str | bytes, told: int = 0) -> None:
    """One write of another node, and its reply; a value with the number of a write that it has."""
    fields = pack_extension(
        ExtensionFields(
            fields=EXTENSION_STAMP | EXTENSION_ORIGIN, clock=stamp, stamp=stamp, origin_node=99, origin_boot=1,
            sequence=number, conflict_class=klass,
        )
    )  # fmt: skip
    if told:
        writes = struct.pack(">QQIIQQ", 0, 99, 1, 0, told, stamp - SECOND)
        fields = bytes([fields[0] + 1]) + fields[1:] + struct.pack(">BBH", KEY_WRITES, 0xC5, len(writes)) + writes
    peer.send_raw(encode_frame(number, DNODE_REQ, hiredis.pack_command(words), version=DNODE_VERSION_OURS, data=fields))
    framer = DnodeFramer()
    while not framer.feed(peer.sock.recv(65536)):
        pass


def test_what_a_value_says_of_its_writes_reaches_the_io_worker_of_its_key() -> None:
    """By whichever io worker it comes: a write that it has is not applied again."""
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, io_workers=2) as cluster:
        node = cluster.nodes[0]
        with node.store() as store:
            store.call("RPUSH", "made", "known")
            value = store.call("DUMP", "made")
            for at in range(0, 64, 4):
                peer = Resp(node.host, PEER_PORT)
                key, stamp = f"list{at}", int(time.time() * 1000) << 16
                ask_as_peer(peer, stamp, at + 2, WHOLE, "RESTORE", key, "0", value, "REPLACE", told=at + 1)
                ask_as_peer(peer, stamp - SECOND, at + 1, ORDERED, "RPUSH", key, "known")
                ask_as_peer(peer, stamp - SECOND, at + 3, ORDERED, "RPUSH", key, "new")
                assert store.call("LRANGE", key, 0, -1) == [b"known", b"new"]
                peer.close()
