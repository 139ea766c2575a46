"""Reads and a replica that may lack writes: it is asked last, whoever knows that it is behind."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import hiredis
import pytest
import pytest_asyncio

from dynomite_mp.enums import Consistency, Missing
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension, unpack_extension
from dynomite_mp.proto.dnode.header import (
    EXTENSION_CATCHING_UP,
    EXTENSION_FORCE_READ,
    EXTENSION_LOCAL_ONLY,
    EXTENSION_NOT_EXECUTED,
)
from dynomite_mp.proto.redis.requests import request
from tests.unit.workers.io.io_stage import Client
from tests.unit.workers.io.replica_stage import PlayedPeer, ReplicaStage


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ReplicaStage]:
    async with ReplicaStage.open(tmp_path) as opened:
        opened.asked = []
        opened.path.missed.set_on_behind(lambda address, number: opened.asked.append((address, number)))
        yield opened


async def misses_a_write(stage: ReplicaStage, client: Client, peer: PlayedPeer, away_s: float = 0) -> None:
    """It is away for one SET, and back."""
    others = [other for other in stage.peers if other is not peer]
    await peer.stop()
    await stage.until(lambda: not stage.mesh.all_up())
    client.send("SET", "k", "new")
    await stage.store.request()
    stage.store.reply(b"+OK\r\n")
    for other in others:
        other.reply(await other.request(), b"+OK\r\n")
    assert await client.reply() == b"OK"
    back = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_later(away_s, back.set_result, None)
    await back
    await peer.start()
    await stage.until(stage.mesh.all_up)


async def served_by(stage: ReplicaStage, client: Client) -> ReplicaStage | PlayedPeer:
    """Who gets a GET of this client first."""
    client.send("GET", "k")
    await stage.until(lambda: any(not one.waiting.empty() for one in (stage.store, *stage.peers)))
    for peer in stage.peers:
        if not peer.waiting.empty():
            peer.reply(await peer.request(), b"$3\r\nnew\r\n")
            assert await client.reply() == b"new"
            return peer
    await stage.store.request()
    stage.store.reply(b"$3\r\nnew\r\n")
    assert await client.reply() == b"new"
    return stage


async def test_a_replica_that_missed_a_write_of_this_node_is_not_read(stage: ReplicaStage) -> None:
    client = await stage.client()
    await misses_a_write(stage, client, stage.peers[0])
    assert stage.asked == [(stage.peers[0].address, 1)]
    stage.path.staleness.set_catching_up(Missing.WRITES)
    assert await served_by(stage, client) is stage.peers[1]
    stage.path.missed.lane_empty(stage.peers[0].address.encode(), 1)
    assert await served_by(stage, client) is stage.peers[0]


async def test_one_that_was_away_for_long_is_told_so_as_it_may_not_know(stage: ReplicaStage) -> None:
    client = await stage.client()
    await misses_a_write(stage, client, stage.peers[0])
    await misses_a_write(stage, client, stage.peers[1], away_s=1.1)
    await stage.until(lambda: b"behind" in stage.peers[1].told)
    assert stage.peers[0].told == []


async def test_a_node_that_is_told_so_says_it_to_its_other_processes(stage: ReplicaStage) -> None:
    told = []
    stage.path.set_on_told_behind(lambda: told.append("behind"))
    peer = await stage.asking_peer()
    peer.send(request("DYNO", "TELL", "behind"))
    assert (await peer.reply()).payload == b"+OK\r\n"
    assert told == ["behind"]
    peer.send(request("DYNO", "TELL", "nonsense"))
    assert (await peer.reply()).payload.startswith(b"-ERR unknown command")
    assert told == ["behind"]


async def test_what_it_has_missed_meanwhile_is_asked_for_again(stage: ReplicaStage) -> None:
    client = await stage.client()
    first, second = stage.peers
    await misses_a_write(stage, client, first)
    await misses_a_write(stage, client, first)
    stage.path.missed.lane_empty(first.address.encode(), 1)
    assert stage.asked == [(first.address, 1), (first.address, 2)]
    stage.path.staleness.set_catching_up(Missing.WRITES)
    assert await served_by(stage, client) is second
    stage.path.missed.ask_again()
    assert stage.asked[2:] == [(first.address, 2)]
    stage.path.missed.lane_empty(first.address.encode(), 2)
    stage.path.missed.ask_again()
    assert len(stage.asked) == 3


async def test_this_node_itself_when_everybody_is_behind(stage: ReplicaStage) -> None:
    """What it has acknowledged itself is here, whatever else is missing."""
    client = await stage.client()
    for peer in stage.peers:
        await misses_a_write(stage, client, peer)
    stage.path.staleness.set_catching_up(Missing.WRITES)
    assert await served_by(stage, client) is stage


async def test_a_read_waits_until_a_replica_has_what_it_missed_if_this_node_has_nothing(stage: ReplicaStage) -> None:
    client = await stage.client()
    first, second = stage.peers
    for peer in stage.peers:
        await misses_a_write(stage, client, peer)
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    client.send("GET", "k")
    assert await (await stage.client()).call("PING") == b"PONG"
    assert first.waiting.empty() and second.waiting.empty()
    stage.path.missed.lane_empty(second.address.encode(), 1)
    second.reply(await second.request(), b"$3\r\nnew\r\n")
    assert await client.reply() == b"new"


async def test_reads_do_not_wait_for_slow_replicas_again_and_again(stage: ReplicaStage) -> None:
    client = await stage.client()
    for peer in stage.peers:
        await misses_a_write(stage, client, peer)
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    assert await served_by(stage, client) is stage.peers[0]  # after a second
    client.send("GET", "k")
    other = await stage.client()
    for _ in range(20):
        await other.call("PING")
    assert not stage.peers[0].waiting.empty()


async def test_of_replicas_that_all_missed_writes_the_first_that_is_back_is_read(stage: ReplicaStage) -> None:
    """After a cut they come back one after another: the first has what was acknowledged since."""
    client = await stage.client()
    first, second = stage.peers
    await misses_a_write(stage, client, second)
    await misses_a_write(stage, client, first)
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    assert await served_by(stage, client) is second


async def test_a_read_with_nowhere_else_to_go_waits_behind_writes_that_wait_for_a_copy(stage: ReplicaStage) -> None:
    """They are acknowledged already, by another rack."""
    client = await stage.client()
    for peer in stage.peers:
        await misses_a_write(stage, client, peer)
    stage.path.staleness.set_catching_up(Missing.WRITES)
    assert stage.path.holds.hold_keys(1, [b"k"]) == [b"k"]
    stage.path.holds.set_on_applied(lambda *_row: None)
    client.send("SET", "k", "new")
    for peer in stage.peers:
        peer.reply(await peer.request(), b"+OK\r\n")
    assert await client.reply() == b"OK"
    client.send("GET", "k")
    assert await (await stage.client()).call("PING") == b"PONG"
    assert stage.store.waiting.empty()
    assert stage.path.holds.apply_key(1, b"k", None, [hiredis.pack_command(("RESTORE", "k", "0", "old", "REPLACE"))])
    assert [(await stage.store.request())[1][0] for _ in range(3)] == [b"RESTORE", b"SET", b"GET"]
    for reply in (b"+OK\r\n", b"+OK\r\n", b"$3\r\nnew\r\n"):
        stage.store.reply(reply)
    assert await client.reply() == b"new"


async def test_an_old_value_is_better_than_none_but_nothing_is_not(stage: ReplicaStage) -> None:
    for peer in stage.peers:
        await peer.stop()
    await stage.until(lambda: not any(link.is_up for link in stage.mesh.links))
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    with pytest.raises(hiredis.ReplyError):
        raise await client.call("GET", "k")
    stage.path.staleness.set_catching_up(Missing.WRITES)
    assert await served_by(stage, client) is stage


async def test_a_datastore_that_was_silent_has_taken_no_writes(tmp_path: Path) -> None:
    async with ReplicaStage.open(tmp_path, peer_silence_ms=50) as stage:
        told: list[None] = []
        stage.path.set_on_store_back(lambda _: told.append(stage.path.staleness.set_catching_up(Missing.WRITES)))
        client = await stage.client()
        client.send("GET", "k")
        await stage.store.request()
        first = stage.peers[0]
        first.reply(await first.request(), b"$3\r\nnew\r\n")  # it has been silent for long enough
        assert await client.reply() == b"new"
        stage.store.reply(b"$3\r\nold\r\n")
        await stage.until(lambda: told)
        assert await served_by(stage, client) is first


async def test_who_lacks_little_is_asked_before_who_may_lack_everything(stage: ReplicaStage) -> None:
    """This node's datastore was started anew, the others stood still for a moment; one of them cannot be reached."""
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    little = pack_extension(ExtensionFields(flags=EXTENSION_NOT_EXECUTED | EXTENSION_FORCE_READ))
    first, second = stage.peers
    client.send("GET", "k")
    first.reply(await first.request(), WIRE_ERRORS["state_forbids"].line)
    second.reply(await second.request(), WIRE_ERRORS["state_forbids"].line, little)
    forced = await second.request()
    extension = unpack_extension(forced.data)
    assert extension is not None and extension.flags == EXTENSION_FORCE_READ
    second.reply(forced, b"$3\r\nold\r\n")
    assert await client.reply() == b"old"
    await first.stop()
    await stage.until(lambda: not stage.mesh.all_up())
    client.send("GET", "k")
    second.reply(await second.request(), WIRE_ERRORS["state_forbids"].line, little)
    second.reply(await second.request(), b"$3\r\nold\r\n")
    assert await client.reply() == b"old"


@pytest.mark.parametrize("size", [100, 300, 3_000, 200_000])
async def test_a_rack_that_is_asked_once_more_gets_the_same_request(stage: ReplicaStage, size: int) -> None:
    """Its first copy stands in the buffer that the second one goes to, and there may be no room."""
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    little = pack_extension(ExtensionFields(flags=EXTENSION_NOT_EXECUTED | EXTENSION_FORCE_READ))
    first, second = stage.peers
    asked = [request("GET", f"{number}".rjust(size, "k")) for number in range(4)]
    for payload in asked:
        client.writer.write(payload)
    for _ in asked:
        first.reply(await first.request(), WIRE_ERRORS["state_forbids"].line)
    frames = [await second.request() for _ in asked]
    for frame in frames:
        second.reply(frame, WIRE_ERRORS["state_forbids"].line, little)
    again = [await second.request() for _ in asked]
    assert [frame.payload for frame in again] == asked
    for number, frame in enumerate(again):
        second.reply(frame, b":%d\r\n" % number)
    assert [await client.reply() for _ in asked] == [0, 1, 2, 3]


async def test_this_node_tells_peers_how_much_it_may_lack(stage: ReplicaStage) -> None:
    asking = await stage.asking_peer()
    some = EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP
    for missing, flags in ((Missing.MOMENT, EXTENSION_FORCE_READ), (Missing.WRITES, some), (Missing.EVERYTHING, 0)):
        stage.path.staleness.set_catching_up(missing)
        asking.send(request("GET", "k"))
        frame = await asking.reply()
        extension = unpack_extension(frame.data)
        assert frame.payload == WIRE_ERRORS["state_forbids"].line
        assert extension is not None and extension.flags == EXTENSION_NOT_EXECUTED | flags


async def test_a_node_that_catches_up_does_not_wait_for_its_copies_of_keys(stage: ReplicaStage) -> None:
    """A write that waits for the copy of its key is answered by another rack, which is read until this one is whole."""
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.WRITES)
    stage.path.holds.hold_keys(1, [b"k"])
    client.send("SET", "k", "v")
    for peer in stage.peers:
        peer.reply(await peer.request(), b"+OK\r\n")
    assert await client.reply() == b"OK"
    stage.path.holds.release_keys(1)
    assert (await stage.store.request())[1] == [b"SET", b"k", b"v"]


async def test_a_read_does_not_overtake_a_write_that_waits_for_a_copy(stage: ReplicaStage) -> None:
    """Another rack has taken that write, and its coordinator acknowledged it perhaps."""
    client, other = await stage.client(), await stage.client()
    stage.path.holds.hold_keys(1, [b"k"])
    assert await served_by(stage, other) is stage
    client.send("SET", "k", "new")
    for peer in stage.peers:
        peer.reply(await peer.request(), b"+OK\r\n")
    assert await served_by(stage, other) is stage.peers[0]
    asking = await stage.asking_peer()
    asking.send(request("GET", "k"))
    assert (await asking.reply()).payload == WIRE_ERRORS["state_forbids"].line
    asking.send(request("GET", "k"), pack_extension(ExtensionFields(flags=EXTENSION_LOCAL_ONLY)))  # for a copy
    await stage.store.request()
    stage.store.reply(b"$3\r\nold\r\n")
    assert (await asking.reply()).payload == b"$3\r\nold\r\n"
    asking.send(request("GET", "k"), pack_extension(ExtensionFields(flags=EXTENSION_FORCE_READ)))
    assert await other.call("PING") == b"PONG"
    stage.path.holds.release_keys(1)
    assert [(await stage.store.request())[1][0] for _ in range(2)] == [b"SET", b"GET"]
    stage.store.reply(b"+OK\r\n")
    stage.store.reply(b"$3\r\nnew\r\n")
    assert await client.reply() == b"OK"
    assert (await asking.reply()).payload == b"$3\r\nnew\r\n"
    assert await served_by(stage, other) is stage


async def test_a_datastore_that_may_be_empty_is_no_source_of_copies(stage: ReplicaStage) -> None:
    """A copy of a key that is not filled yet would delete it elsewhere; a read is served when there is no other."""
    asking = await stage.asking_peer()
    for_copy = pack_extension(ExtensionFields(flags=EXTENSION_LOCAL_ONLY | EXTENSION_FORCE_READ))
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    asking.send(request("GET", "k"), for_copy)
    assert (await asking.reply()).payload == WIRE_ERRORS["state_forbids"].line
    for missing, data in (
        (Missing.EVERYTHING, pack_extension(ExtensionFields(flags=EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP))),
        (Missing.WRITES, for_copy),
    ):
        stage.path.staleness.set_catching_up(missing)
        asking.send(request("GET", "k"), data)
        await stage.store.request()
        stage.store.reply(b"$3\r\nold\r\n")
        assert (await asking.reply()).payload == b"$3\r\nold\r\n"


def test_what_may_be_missing_keeps_its_released_numbers() -> None:
    assert [int(Missing[name]) for name in ("NOTHING", "MOMENT", "WRITES", "EVERYTHING")] == [0, 1, 2, 3]


async def test_who_lacks_only_keys_that_it_knows_is_a_source_of_copies(stage: ReplicaStage) -> None:
    """Two that lack different keys would wait for each other."""
    asking = await stage.asking_peer()
    for_copy = pack_extension(ExtensionFields(flags=EXTENSION_LOCAL_ONLY))
    for missing in (Missing.MOMENT, Missing.WRITES):
        stage.path.staleness.set_catching_up(missing)
        asking.send(request("GET", "k"), for_copy)
        assert (await asking.reply()).payload == WIRE_ERRORS["state_forbids"].line
    stage.path.staleness.set_catching_up(Missing.KEYS)
    asking.send(request("GET", "k"), for_copy)
    await stage.store.request()
    stage.store.reply(b"$1\r\nv\r\n")
    assert (await asking.reply()).payload == b"$1\r\nv\r\n"
    client = await stage.client()
    client.send("GET", "k")  # of a client: elsewhere, as long as there is somebody
    stage.peers[0].reply(await stage.peers[0].request(), b"$1\r\nw\r\n")
    assert await client.reply() == b"w"


async def test_a_stop_that_a_timer_sees_first_is_one_too(stage: ReplicaStage) -> None:
    stops: list[int] = []
    stage.path.set_on_stall(stops.append, 1)
    end_s = time.monotonic() + 0.002
    while time.monotonic() < end_s:
        pass
    stage.path.beat()
    assert len(stops) == 1 and stops[0] >= 1


async def test_a_node_that_stood_still_does_not_take_others_for_silent(tmp_path: Path) -> None:
    """Their replies may lie in its sockets; its own value is older than theirs."""
    async with ReplicaStage.open(tmp_path, peer_silence_ms=50) as stage:
        stage.path.set_on_stall(lambda _ms: stage.path.staleness.set_catching_up(Missing.WRITES), 50)
        client = await stage.client()
        client.send("SET", "k", "v")
        await stage.store.request()
        stage.store.reply(b"+OK\r\n")
        assert await client.reply() == b"OK"
        frames = [await peer.request() for peer in stage.peers]
        end_s = time.monotonic() + 0.1
        while time.monotonic() < end_s:  # the whole process is this one: it stands still
            pass
        for peer, frame in zip(stage.peers, frames, strict=True):
            peer.reply(frame, b"+OK\r\n")
        assert await served_by(stage, client) is stage.peers[0]


async def test_what_lacks_a_moment_is_not_waited_for_until_silent_racks_are_due(tmp_path: Path) -> None:
    async with ReplicaStage.open(tmp_path, peer_silence_ms=50) as stage:
        stage.path.staleness.set_catching_up(Missing.MOMENT)
        client = await stage.client()
        client.send("GET", "k")
        for peer in stage.peers:
            await peer.request()
        await stage.store.request()
        stage.store.reply(b"$3\r\nold\r\n")
        assert await client.reply() == b"old"


async def test_silent_racks_are_waited_for_when_this_node_was_away(tmp_path: Path) -> None:
    """All machines stood still for a moment after this node was back. In the end an old value is better than none."""
    async with ReplicaStage.open(tmp_path, peer_silence_ms=50) as stage:
        stage.path.staleness.set_catching_up(Missing.WRITES)
        client = await stage.client()
        first, second = stage.peers
        client.send("GET", "k")
        await first.request()
        frame = await second.request()
        await stage.until(lambda: all(link.conn.is_silent for link in stage.mesh.links if link.conn is not None))
        client.send("GET", "l")
        second.reply(frame, b"$3\r\nnew\r\n")
        assert await client.reply() == b"new"
        await first.request()
        assert stage.store.waiting.empty()
        await stage.store.request()
        stage.store.reply(b"$3\r\nold\r\n")
        assert await client.reply() == b"old"


@pytest.mark.parametrize("missing", [Missing.WRITES, Missing.EVERYTHING])
async def test_a_read_of_a_quorum_is_served_when_every_rack_is_catching_up(tmp_path: Path, missing: Missing) -> None:
    async with ReplicaStage.open(tmp_path, read_level=Consistency.DC_QUORUM) as stage:
        stage.path.staleness.set_catching_up(missing)
        client = await stage.client()
        client.send("GET", "k")
        for peer in stage.peers:
            peer.reply(await peer.request(), WIRE_ERRORS["state_forbids"].line)
        await stage.store.request()
        stage.store.reply(b"$3\r\nnew\r\n")
        frame = await stage.peers[0].request()  # two are enough
        extension = unpack_extension(frame.data)
        from_nothing = EXTENSION_CATCHING_UP if missing is Missing.EVERYTHING else 0
        assert extension is not None and extension.flags == EXTENSION_FORCE_READ | from_nothing
        stage.peers[0].reply(frame, b"$3\r\nnew\r\n")
        assert await client.reply() == b"new"


async def test_when_two_of_a_quorum_differ_the_one_that_is_behind_decides(tmp_path: Path) -> None:
    async with ReplicaStage.open(tmp_path, read_level=Consistency.DC_QUORUM) as stage:
        client, (behind, other) = await stage.client(), stage.peers
        await misses_a_write(stage, client, behind)
        client.send("GET", "k")
        other.reply(await other.request(), b"$3\r\nnew\r\n")
        await stage.store.request()
        stage.store.reply(b"$3\r\nold\r\n")
        behind.reply(await behind.request(), b"$3\r\nnew\r\n")
        assert await client.reply() == b"new"


async def test_nor_that_of_one_which_says_that_it_is_catching_up(stage: ReplicaStage) -> None:
    """It may have missed writes of other coordinators only."""
    owner, other = stage.peers
    stage.mesh.swap(stage.topology(with_neighbour=True))
    await stage.until(stage.mesh.all_up)
    client = await stage.client()
    client.send("INCR", "k")
    owner.reply(await owner.request(), b":1\r\n", pack_extension(ExtensionFields(flags=EXTENSION_CATCHING_UP)))
    other.reply(await other.request(), b":2\r\n")
    assert await client.reply() == 2


async def test_a_node_that_is_catching_up_says_so_with_its_reply(stage: ReplicaStage) -> None:
    asker = await stage.asking_peer()
    marks = []
    for missing in (Missing.WRITES, Missing.NOTHING):
        stage.path.staleness.set_catching_up(missing)
        asker.send(hiredis.pack_command(("INCR", "k")))
        await stage.store.request()
        stage.store.reply(b":1\r\n")
        extension = unpack_extension((await asker.reply()).data)
        marks.append(extension is not None and extension.flags & EXTENSION_CATCHING_UP)
    assert marks == [EXTENSION_CATCHING_UP, 0]


async def test_who_stood_still_for_a_moment_is_asked_before_who_was_away(stage: ReplicaStage) -> None:
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.WRITES)
    moment = EXTENSION_NOT_EXECUTED | EXTENSION_FORCE_READ
    first, second = stage.peers
    client.send("GET", "k")
    for peer, flags in ((first, moment | EXTENSION_CATCHING_UP), (second, moment)):
        extension = pack_extension(ExtensionFields(flags=flags))
        peer.reply(await peer.request(), WIRE_ERRORS["state_forbids"].line, extension)
    second.reply(await second.request(), b"$3\r\nnew\r\n")
    assert await client.reply() == b"new"


async def test_who_may_lack_everything_does_not_answer_for_who_lacks_little(stage: ReplicaStage) -> None:
    """That one cannot be reached any more: an error is better than nothing in place of a value."""
    client = await stage.client()
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    first, second = stage.peers
    little = pack_extension(ExtensionFields(flags=EXTENSION_NOT_EXECUTED | EXTENSION_FORCE_READ))
    client.send("GET", "k")
    first.reply(await first.request(), WIRE_ERRORS["state_forbids"].line, little)
    second.reply(await second.request(), WIRE_ERRORS["state_forbids"].line)
    first.reply(await first.request(), WIRE_ERRORS["datastore_refused"].line)
    forced = await second.request()
    extension = unpack_extension(forced.data)
    assert extension is not None and extension.flags == EXTENSION_FORCE_READ
    second.reply(forced, WIRE_ERRORS["state_forbids"].line)
    assert isinstance(await client.reply(), hiredis.ReplyError)
    assert stage.store.waiting.empty()


async def test_who_may_lack_everything_is_read_only_where_all_do(stage: ReplicaStage) -> None:
    asking = await stage.asking_peer()
    stage.path.staleness.set_catching_up(Missing.EVERYTHING)
    asking.send(request("GET", "k"), pack_extension(ExtensionFields(flags=EXTENSION_FORCE_READ)))
    assert (await asking.reply()).payload == WIRE_ERRORS["state_forbids"].line
    from_nothing = EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP
    asking.send(request("GET", "k"), pack_extension(ExtensionFields(flags=from_nothing)))
    await stage.store.request()
    stage.store.reply(b"$-1\r\n")
    assert (await asking.reply()).payload == b"$-1\r\n"
