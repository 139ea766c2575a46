"""A datacenter of one rack, where only other datacenters have what a node has."""

from pathlib import Path

import hiredis
import pytest

from dynomite_mp.cluster.topology import Node, Topology
from dynomite_mp.enums import Missing
from dynomite_mp.ipc.message_codec import COPY_FORGOTTEN
from dynomite_mp.ipc.messages import ANY_KEY, REASON_DOUBT
from tests.unit.workers.io.replica_stage import ReplicaStage


class OneRack(ReplicaStage):
    def topology(self, *, with_neighbour: bool = False) -> Topology:
        assert not with_neighbour
        local = Node("dc", "rack", "127.0.0.1", 1, (0,), is_local=True)
        return Topology.build([local, Node("far", "rack", "127.0.0.1", 2, (0,))])


async def test_a_write_of_unknown_outcome_has_its_key_compared_there(tmp_path: Path) -> None:
    """The datastore may have executed it, and nobody will tell the others."""
    async with OneRack.open(tmp_path) as stage:
        client = await stage.client()
        client.send("INCR", "k")
        assert (await stage.store.request())[1][0] == b"INCR"
        stage.store.drop_connections()
        with pytest.raises(hiredis.ReplyError, match="outcome unknown"):
            raise await client.reply()
        found = []
        await stage.until(lambda: found.extend(stage.records()) or len(found) > 1)
        told = [(name, key, reason) for name, (_token, key, reason) in found]
        assert told == [("key_copy", ANY_KEY, COPY_FORGOTTEN), ("key_copy", b"k", REASON_DOUBT)]


async def test_what_the_datastore_executes_after_all_is_compared_then(tmp_path: Path) -> None:
    async with OneRack.open(tmp_path, timeout_ms=100) as stage:
        client = await stage.client()
        client.send("INCR", "k")
        await stage.store.request()
        with pytest.raises(hiredis.ReplyError, match="outcome unknown"):
            raise await client.reply()
        await stage.until(stage.records)
        stage.store.reply(b":1\r\n")
        name, (_token, key, reason) = await stage.record()
        assert (name, key, reason) == ("key_copy", b"k", REASON_DOUBT)


async def test_a_read_waits_for_others_to_come_into_sight(tmp_path: Path) -> None:
    """After a cut a node is behind, and the connection to the other datacenter may come up a moment later."""
    async with OneRack.open(tmp_path) as stage:
        client = await stage.client()
        stage.path.staleness.set_catching_up(Missing.WRITES)
        client.send("GET", "k")
        for _ in range(3):
            name, (req_id, *_) = await stage.record()
            assert name == "replicate"
            stage.path.remote_reply(req_id, False, b"-ERR Peer: Peer Node is not connected\r\n")
        _, (req_id, *_) = await stage.record()
        stage.path.remote_reply(req_id, True, b"$3\r\nnew\r\n")
        assert await client.reply() == b"new"
        assert stage.store.waiting.empty()
