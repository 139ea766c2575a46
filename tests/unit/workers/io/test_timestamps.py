"""Writes have an id and a timestamp that travel with them; a replica decides by them what its datastore gets."""

import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import hiredis
import pytest_asyncio

from dynomite_mp.protocol.dnode.frames import DnodeFrame, ExtensionFields, pack_extension, unpack_extension
from dynomite_mp.protocol.dnode.header import (
    DNODE_REQ_FORWARD,
    DNODE_VERSION_C,
    EXTENSION_NOT_EXECUTED,
    EXTENSION_RESENT,
)
from tests.unit.workers.io.replica_stage import BOOT_ID, NODE_ID, ReplicaStage, words
from tests.unit.workers.io.timestamped_writes import COMMUTE, ORDERED, OTHER, OVERWRITE, applied, extension, now, told


def said(frame: DnodeFrame) -> ExtensionFields:
    found = unpack_extension(frame.data)
    assert found is not None, frame
    return found


def marks(frame: DnodeFrame) -> int:
    """Flags of a reply; it may tell nothing but the time, when the test was slow."""
    found = unpack_extension(frame.data)
    return 0 if found is None else found.flags


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ReplicaStage]:
    async with ReplicaStage.open(tmp_path) as opened:
        yield opened


async def copies(stage: ReplicaStage) -> list[DnodeFrame]:
    return [await peer.request() for peer in stage.peers]


async def test_all_copies_of_a_write_have_one_id_and_timestamp(stage: ReplicaStage) -> None:
    client = await stage.client()
    before = now()
    client.send("INCR", "k")
    client.send("SET", "k", "v")
    first, second = [said(frame) for frame in await copies(stage)], [said(frame) for frame in await copies(stage)]
    assert first[0] == first[1] and second[0] == second[1]
    assert (first[0].origin_node, first[0].origin_boot, first[0].conflict_class) == (NODE_ID, BOOT_ID, COMMUTE)
    assert second[0].conflict_class == OVERWRITE
    assert second[0].sequence == first[0].sequence + 1
    assert before <= first[0].timestamp < second[0].timestamp <= now() + 1


async def test_reads_and_c_nodes_get_bare_frames(tmp_path: Path) -> None:
    async with ReplicaStage.open(tmp_path) as stage:
        await stage.peers[0].stop()
        await stage.until(lambda: not stage.mesh.all_up())
        stage.peers[0].version = DNODE_VERSION_C
        await stage.peers[0].start()
        await stage.until(stage.mesh.all_up)
        client = await stage.client()
        client.send("SET", "k", "v")
        c_frame, our_frame = await copies(stage)
        assert c_frame.data == b"d" and said(our_frame).timestamp


async def test_a_relative_expiry_is_made_absolute_once(stage: ReplicaStage) -> None:
    client = await stage.client()
    client.send("SET", "k", "v", "EX", "100")
    mine = (await stage.store.request())[1]
    assert mine[:4] == [b"SET", b"k", b"v", b"PXAT"]
    assert abs(int(mine[4]) - (time.time() + 100) * 1000) < 10_000
    assert [words(frame) for frame in await copies(stage)] == [mine, mine]


async def test_a_record_of_a_missed_write_has_its_id_and_timestamp(stage: ReplicaStage) -> None:
    await stage.peers[0].stop()
    await stage.until(lambda: not stage.mesh.all_up())
    client = await stage.client()
    client.send("INCR", "k")
    copy = said(await stage.peers[1].request())
    _name, fields = await stage.record()
    assert fields[2:8] == (NODE_ID, BOOT_ID, copy.origin_worker, copy.sequence, copy.timestamp, COMMUTE)


# ---- as a replica


async def test_an_older_overwrite_is_skipped_if_it_is_a_hint(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    newest = now()
    assert marks(await applied(stage, peer, "SET", "k", "new", data=extension(newest, OVERWRITE, 2))) == 0
    reply = await told(stage, peer, "SET", "k", "old", data=extension(newest - 5, OVERWRITE, 1, flags=EXTENSION_RESENT))
    assert reply.payload == b"+OK\r\n"
    assert stage.cell("skipped_writes") == 1
    assert stage.records() == []


async def test_a_second_delivery_is_skipped(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    timestamp = now()
    await applied(stage, peer, "INCR", "k", data=extension(timestamp, COMMUTE, 7))
    again = extension(timestamp, COMMUTE, 7, flags=EXTENSION_RESENT)
    reply = await told(stage, peer, "INCR", "k", data=again)
    assert reply.payload == b"+OK\r\n" and marks(reply) == 0
    await applied(stage, peer, "INCR", "k", data=extension(timestamp, COMMUTE, 8))


async def test_what_comes_again_is_applied_when_its_id_is_new(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    earlier = now()
    await applied(stage, peer, "INCR", "k", data=extension(now(), COMMUTE, 1))
    await applied(stage, peer, "LPUSH", "l", "x", data=extension(earlier, ORDERED, 2, flags=EXTENSION_RESENT))
    again = extension(earlier, ORDERED, 2, flags=EXTENSION_RESENT)
    await told(stage, peer, "LPUSH", "l", "x", data=again)


async def test_a_write_of_a_c_node_gets_a_timestamp_here(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer(DNODE_VERSION_C)
    await applied(stage, peer, "SET", "k", "v", data=b"d")
    ours = await stage.asking_peer()
    reply = await told(stage, ours, "SET", "k", "old", data=extension(now(-1000), OVERWRITE, flags=EXTENSION_RESENT))
    assert reply.payload == b"+OK\r\n"


async def test_a_datastore_that_is_not_there_has_not_executed_it(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    stage.store.drop_connections()
    await stage.until(lambda: not any(link.is_up for link in stage.links))
    timestamp = now()
    reply = await told(stage, peer, "INCR", "k", data=extension(timestamp, COMMUTE, 1))
    assert said(reply).flags == EXTENSION_NOT_EXECUTED
    await stage.until(lambda: all(link.is_up for link in stage.links))
    await applied(stage, peer, "INCR", "k", data=extension(timestamp, COMMUTE, 1, flags=EXTENSION_RESENT))


# ---- another datacenter's writes


async def test_a_write_of_another_datacenter_keeps_its_id_and_waits_for_all_racks(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    timestamp = now()
    peer.send(
        hiredis.pack_command(("INCR", "k")), extension(timestamp, COMMUTE, 5, flags=EXTENSION_RESENT), DNODE_REQ_FORWARD
    )
    await stage.store.request()
    frames = await copies(stage)
    for frame in frames:
        copy = said(frame)
        assert (copy.timestamp, copy.origin_node, copy.sequence, copy.flags) == (timestamp, OTHER, 5, EXTENSION_RESENT)
    stage.store.reply(b":7\r\n")
    stage.peers[0].reply(frames[0], b":7\r\n")
    await stage.until(lambda: stage.cell("peer_responses") == 1)
    other = await stage.client()
    assert await other.call("PING") == b"PONG"
    assert not peer.has_reply()
    await stage.peers[1].stop()  # its miss is on record
    assert (await peer.reply()).payload == b":7\r\n"
    name, fields = await stage.record()
    assert name == "hint" and fields[2] == OTHER and fields[5:7] == (5, timestamp)


async def test_what_the_own_datastore_need_not_have_goes_to_the_other_racks_as_it_is(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    newest = now()
    await applied(stage, peer, "SET", "k", "new", data=extension(newest, OVERWRITE, 2))
    peer.send(hiredis.pack_command(("APPEND", "k", "x")), extension(newest - 5, ORDERED, 1), DNODE_REQ_FORWARD)
    frames = await copies(stage)
    assert [(said(frame).timestamp, said(frame).sequence) for frame in frames] == [(newest - 5, 1)] * 2


# ---- the clock


async def test_a_faster_nodes_clock_is_followed(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    await applied(stage, peer, "SET", "k", "v", data=extension(now(3000), OVERWRITE))
    assert 2900 < stage.fanout.clock_ahead_ms() <= 3000
    client = await stage.client()
    client.send("SET", "other", "v")
    assert said((await copies(stage))[0]).timestamp > now(2900)


async def test_a_slower_coordinator_is_told_the_time(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    reply = await applied(stage, peer, "SET", "k", "v", data=extension(now(-3000), OVERWRITE))
    assert said(reply).clock > now(-1000)


async def test_a_nodes_first_question_is_answered_with_the_time(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    peer.send(hiredis.pack_command(("PING",)))
    assert said(await peer.reply()).clock > now(-5000)


async def test_a_reply_tells_the_time_too(stage: ReplicaStage) -> None:
    client = await stage.client()
    client.send("SET", "k", "v")
    frames = await copies(stage)
    stage.peers[0].reply(frames[0], b"+OK\r\n", pack_extension(ExtensionFields(clock=now(2000))))
    await stage.until(lambda: stage.fanout.clock_ahead_ms() > 1800)


async def test_a_clock_too_far_ahead_is_reported_and_its_timestamp_replaced(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    await applied(stage, peer, "SET", "k", "v", data=extension(now(3_600_000), OVERWRITE, 1))
    assert stage.skews == ["peer"] and stage.cell("clock_skews") == 1
    await applied(stage, peer, "SET", "k", "w", data=extension(now(10_000), OVERWRITE, 2))


# ---- what other nodes may know


async def key(peer: Any, name: str) -> Any:
    peer.send(hiredis.pack_command(("DYNO", "KEY", name)))
    reader = hiredis.Reader()
    reader.feed((await peer.reply()).payload)
    return reader.gets()


async def test_with_c_nodes_far_away_requests_go_as_they_are(stage: ReplicaStage) -> None:
    stage.fanout.state.has_netflix_nodes = True
    client = await stage.client()
    for command in ([b"RESTORE", b"k", b"1000", b"bytes"], [b"SETNX", b"k", b"v"], [b"LPOP", b"k"]):
        client.send(*command)
        assert [words(frame) for frame in await copies(stage)] == [command, command]
        assert (await stage.store.request())[1] == command
