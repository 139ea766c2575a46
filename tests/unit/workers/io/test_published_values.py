"""Values that leads publish, to their own datacenter and to others: they say which writes they have."""

import asyncio
import mmap
import struct
import time
from collections.abc import AsyncIterator
from pathlib import Path

import hiredis
import pytest
import pytest_asyncio

from dynomite_mp.cluster.replicas.key_mends import LATE_NS
from dynomite_mp.cluster.replicas.write_table import NOTE_APPLY, WriteTable, memory_bytes
from dynomite_mp.cluster.topology import Node, Topology
from dynomite_mp.enums import Lead
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.ipc.message_codec import COPY_LACKING
from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.proto.dnode.header import (
    DNODE_REQ_FORWARD,
    DNODE_VERSION_ORDERS,
    EXTENSION_CONTAINED,
    EXTENSION_LEAD,
    EXTENSION_ORIGIN,
    EXTENSION_RESENT,
    EXTENSION_STAMP,
)
from tests.unit.workers.io.io_stage import Client
from tests.unit.workers.io.replica_stage import AskingPeer, ReplicaStage
from tests.unit.workers.io.stamped_writes import COMMUTE, ORDERED, OVERWRITE, WHOLE, applied, extension, told

FAR_MARK = 1 << 16  # of any other datacenter
SECOND = 1000 << 16
KEY_WRITES = 14  # of the extension's map
PUSH = hiredis.pack_command(("LPUSH", "k", "v"))
RESTORE = hiredis.pack_command(("RESTORE", "k", "0", "payload", "REPLACE"))


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ReplicaStage]:
    async with ReplicaStage.open(tmp_path) as opened:
        yield opened


def two_datacenters(stage: ReplicaStage, far: str) -> None:
    own = Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True)
    stage.mesh.swap(Topology.build([own, Node(far, "r1", "127.0.0.2", 8101, (0,))], version=2))


def send_far(peer: AskingPeer, payload: bytes, stamp: int, klass: int, sequence: int, contained: int = 0) -> None:
    """What the other datacenter's replication process sends."""
    fields = ExtensionFields(
        fields=EXTENSION_STAMP | EXTENSION_ORIGIN | (EXTENSION_CONTAINED if contained else 0), clock=stamp, stamp=stamp,
        origin_node=99, origin_boot=1, origin_worker=FAR_MARK, sequence=sequence, conflict_class=klass,
        contained=contained,
    )  # fmt: skip
    peer.send(payload, pack_extension(fields), DNODE_REQ_FORWARD)


async def push_here(stage: ReplicaStage, client: Client) -> int:
    """The stamp of a write of this datacenter."""
    client.send("LPUSH", "k", "v")
    await stage.store.request()
    stage.store.reply(b":1\r\n")
    assert await client.reply() == 1
    _name, fields = await stage.record()
    return int(fields[5])


async def test_one_that_lacks_a_write_of_this_datacenter_does_not_undo_it(stage: ReplicaStage) -> None:
    two_datacenters(stage, "a dc that comes first")
    client, peer = await stage.client(), await stage.asking_peer()
    pushed = await push_here(stage, client)
    send_far(peer, RESTORE, pushed + SECOND, WHOLE, 1, contained=pushed - 1)
    assert (await peer.reply()).payload == b"+OK\r\n"
    while (command := (await stage.store.request())[1][0]) != b"EXISTS":  # the next one is asked for
        assert command != b"RESTORE"
    send_far(peer, RESTORE, pushed + 2 * SECOND, WHOLE, 2, contained=pushed)
    while (await stage.store.request())[1][0] != b"RESTORE":
        pass


async def test_one_that_was_longer_on_its_way_than_the_write_does_not_undo_it_either(stage: ReplicaStage) -> None:
    """The write has reached the other datacenter, but behind the value: the next one will have it."""
    two_datacenters(stage, "a dc that comes first")
    client, peer = await stage.client(), await stage.asking_peer()
    pushed = await push_here(stage, client)
    stage.path.set_far_c_nodes(False, (pushed >> 16) + 1)
    send_far(peer, RESTORE, pushed + 1, WHOLE, 1, contained=pushed - 1)
    assert (await peer.reply()).payload == b"+OK\r\n"
    while (command := (await stage.store.request())[1][0]) != b"EXISTS":
        assert command != b"RESTORE"
    send_far(peer, RESTORE, pushed + 2 * SECOND, WHOLE, 2, contained=pushed - 1)  # so it is lost there
    while (await stage.store.request())[1][0] != b"RESTORE":
        pass


async def test_a_key_is_not_published_as_long_as_more_late_writes_are_expected(stage: ReplicaStage) -> None:
    two_datacenters(stage, "a dc that comes first")
    client, peer = await stage.client(), await stage.asking_peer()
    pushed, sent_ns = await push_here(stage, client), time.monotonic_ns()
    send_far(peer, PUSH, pushed - SECOND, ORDERED, 1)
    assert (await stage.store.request())[1][0] == b"LPUSH"
    stage.store.reply(b":2\r\n")
    assert (await stage.store.request())[1] == [b"EXISTS", b"k"]
    assert time.monotonic_ns() > sent_ns + LATE_NS


async def test_a_key_that_is_wanted_is_on_record_until_it_has_come(stage: ReplicaStage) -> None:
    _writing, wanted = stage.port.journals
    stage.path.set_remote(stage.new_lane(), *stage.port.journals)
    two_datacenters(stage, "a dc that comes first")
    client, peer = await stage.client(), await stage.asking_peer()
    pushed = await push_here(stage, client)
    assert wanted.unsettled() == []
    send_far(peer, RESTORE, pushed + SECOND, WHOLE, 1, contained=pushed - 1)
    await peer.reply()
    assert wanted.unsettled() == [b"k"]
    send_far(peer, RESTORE, pushed + 2 * SECOND, WHOLE, 2, contained=pushed)
    async with asyncio.timeout(5):
        while wanted.unsettled():
            client.send("PING")
            await client.reply()


async def test_the_first_datacenter_says_what_its_values_have(stage: ReplicaStage) -> None:
    two_datacenters(stage, "far")
    peer = await stage.asking_peer()
    pushed = int(time.time() * 1000) << 16
    send_far(peer, PUSH, pushed, ORDERED, 1)
    await stage.store.request()
    stage.store.reply(b":1\r\n")
    await peer.reply()
    peer.send(hiredis.pack_command(("EXISTS", "k")), pack_extension(ExtensionFields(flags=EXTENSION_LEAD)))
    for reply in (b":1\r\n", b"$7\r\npayload\r\n", b":-1\r\n"):
        await stage.store.request()
        stage.store.reply(reply)
    _name, fields = await stage.record()
    assert (fields[0], fields[6]) == (pushed, WHOLE)


async def test_what_one_rack_lacks_no_other_datacenter_is_asked_for(stage: ReplicaStage) -> None:
    two_datacenters(stage, "a dc that comes first")
    peer = await stage.asking_peer(address="127.0.0.1:40000")
    peer.send(hiredis.pack_command(("DUMP", "k")), pack_extension(ExtensionFields(flags=EXTENSION_LEAD)))
    assert (await peer.reply()).payload == b":1\r\n"
    for reply in (b":1\r\n", b"$7\r\npayload\r\n", b":-1\r\n"):
        await stage.store.request()
        stage.store.reply(reply)
    assert not stage.path.unsure.lacks_keys()


def send_near(
    peer: AskingPeer,
    payload: bytes,
    stamp: int,
    klass: int,
    sequence: int,
    *told: int,
    reach: int = 0,
    end: bytes = b"",
) -> None:
    """What a lead of this datacenter sends; a value, with the numbers of the writes that it has."""
    fields = pack_extension(
        ExtensionFields(
            fields=EXTENSION_STAMP | EXTENSION_ORIGIN, clock=stamp, stamp=stamp, origin_node=99, origin_boot=1,
            sequence=sequence, conflict_class=klass,
        )
    )  # fmt: skip
    if klass == WHOLE:
        writes = b"".join(struct.pack(">QIIQQ", 99, 1, 0, number, stamp - SECOND) for number in told)
        writes = reach.to_bytes(8) + writes + end
        fields = bytes([fields[0] + 1]) + fields[1:] + struct.pack(">BBH", KEY_WRITES, 0xC5, len(writes)) + writes
    peer.send(payload, fields)


async def test_a_value_that_lacks_a_write_known_here_is_not_taken(tmp_path: Path) -> None:
    """Its lead was cut off, and what was written meanwhile is still on its way there."""
    async with OrderingStage.open(tmp_path) as stage:
        for other in stage.peers:
            assert stage.path.turns.set_leading(other.address.encode(), 1)
        peer = await stage.asking_peer()
        pushed = int(time.time() * 1000) << 16
        send_near(peer, PUSH, pushed, ORDERED, 1)
        assert (await stage.store.request())[1][0] == b"LPUSH"
        stage.store.reply(b":1\r\n")
        await peer.reply()
        send_near(peer, RESTORE, pushed + SECOND, WHOLE, 2)
        assert (await peer.reply()).payload == b"+OK\r\n"
        await stage.until(lambda: any(not other.waiting.empty() for other in stage.peers))  # asked for the next one
        send_near(peer, RESTORE, pushed + 2 * SECOND, WHOLE, 3, 1)
        assert (await stage.store.request())[1][0] == b"RESTORE"


async def test_a_value_made_without_an_overwrite_is_not_taken_though_other_writes_are_forgotten(
    tmp_path: Path,
) -> None:
    async with OrderingStage.open(tmp_path) as stage:
        for other in stage.peers:
            assert stage.path.turns.set_leading(other.address.encode(), 1)
        peer = await stage.asking_peer()
        deleted = int(time.time() * 1000) << 16
        send_near(peer, hiredis.pack_command(("DEL", "k")), deleted, OVERWRITE, 1)
        assert (await stage.store.request())[1][0] == b"DEL"
        stage.store.reply(b":1\r\n")
        await peer.reply()
        later = deleted + SECOND
        send_near(peer, RESTORE, later, WHOLE, 2, reach=later, end=(deleted - 1).to_bytes(8))
        assert (await peer.reply()).payload == b"+OK\r\n"
        await stage.until(lambda: any(not other.waiting.empty() for other in stage.peers))  # asked for the next one
        send_near(peer, RESTORE, later + 1, WHOLE, 3, reach=later, end=deleted.to_bytes(8))
        assert (await stage.store.request())[1][0] == b"RESTORE"


async def test_a_write_that_a_value_has_is_not_applied_again(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    now = int(time.time() * 1000) << 16
    send_near(peer, RESTORE, now, WHOLE, 3, 2, 1)
    assert (await stage.store.request())[1][0] == b"RESTORE"
    stage.store.reply(b"+OK\r\n")
    await peer.reply()
    for number in (1, 2, 4):
        send_near(peer, hiredis.pack_command(("LPUSH", "k", number)), now - SECOND // 2, ORDERED, number)
    while (command := (await stage.store.request())[1])[0] != b"LPUSH":  # what the others' replies should be is read
        stage.store.reply(b":2\r\n")
    assert command == [b"LPUSH", b"k", b"4"]


async def test_a_value_that_tells_too_many_writes_is_taken_as_one_that_tells_none(stage: ReplicaStage) -> None:
    peer = await stage.asking_peer()
    now = int(time.time() * 1000) << 16
    send_near(peer, RESTORE, now, WHOLE, 1000, *range(1, 100))
    assert (await stage.store.request())[1][0] == b"RESTORE"
    stage.store.reply(b"+OK\r\n")
    await peer.reply()
    send_near(peer, PUSH, now + SECOND, ORDERED, 99)
    assert (await stage.store.request())[1][0] == b"LPUSH"


async def test_the_last_write_of_a_published_key_need_not_be_its_newest(stage: ReplicaStage) -> None:
    """One that others had missed came behind it."""
    peer = await stage.asking_peer()
    stamp = int(time.time() * 1000) << 16
    await applied(stage, peer, "INCR", "n", data=extension(stamp - 1, COMMUTE, 3))
    await applied(stage, peer, "INCR", "n", data=extension(stamp - 3, COMMUTE, 1))
    await applied(stage, peer, "RESTORE", "n", "0", "x", "REPLACE", data=extension(stamp, WHOLE, 4))
    await told(stage, peer, "DEL", "n", data=extension(stamp - 2, OVERWRITE, 2))


class OrderingStage(ReplicaStage):
    """Its peers put writes in order, as nodes of this version do."""

    def __init__(self, directory: Path, connections: int = 1, gather_bytes: int = 0) -> None:
        super().__init__(directory, connections, gather_bytes)
        for peer in self.peers:
            peer.version = DNODE_VERSION_ORDERS


async def test_of_a_key_without_a_replica_here_the_lead_s_promise_is_enough(tmp_path: Path) -> None:
    """Its value will not come, and who waited for it would not lead its own keys."""
    async with OrderingStage.open(tmp_path) as stage:
        stage.mesh.swap(stage.topology(with_neighbour=True))
        await stage.until(stage.mesh.all_up)
        for peer in stage.peers:
            assert stage.path.turns.set_leading(peer.address.encode(), 1)
        assert stage.path.holds.want_keys([b"k"]) == []
        assert stage.path.unsure.lacks_keys()
        await stage.until(lambda: any(not peer.waiting.empty() for peer in stage.peers))
        lead = next(peer for peer in stage.peers if not peer.waiting.empty())
        lead.reply(await lead.request(), b":1\r\n")
        await stage.until(lambda: not stage.path.unsure.lacks_keys())


@pytest.mark.parametrize("other", [Lead.ASKS, Lead.YES])
async def test_of_two_that_ask_to_lead_neither_waits_for_the_other(tmp_path: Path, other: Lead) -> None:
    """Though it is to get keys from whoever leads."""
    async with OrderingStage.open(tmp_path) as stage:
        assert stage.path.turns.set_leading(stage.peers[0].address.encode(), other)
        assert stage.path.holds.want_keys([b"k"]) == []
        assert bool(stage.path.turns.can_lead()) == (other == Lead.ASKS)
        assert stage.path.unsure.lacks_keys() == (other == Lead.YES)


async def lead_instead_of_the_asked(stage: ReplicaStage, here: bytes) -> None:
    """The lead that is asked for a key gives up before it answers."""
    await stage.until(lambda: any(not peer.waiting.empty() for peer in stage.peers))
    lead = next(peer for peer in stage.peers if not peer.waiting.empty())
    asked = await lead.request()
    for peer in stage.peers:
        stage.path.turns.set_leading(peer.address.encode(), 0)
    assert stage.path.turns.set_leading(here, stage.path.turns.can_lead())
    lead.reply(asked, WIRE_ERRORS["not_lead"].line)


async def test_who_leads_a_key_while_it_waits_for_its_value_does_not_publish_its_own(tmp_path: Path) -> None:
    """It lacks a write, so it copies the key first."""
    async with OrderingStage.open(tmp_path) as stage:
        here = b"127.0.0.1:8101"
        stage.path.turns.set_leading(here, 0)
        for peer in stage.peers:
            assert stage.path.turns.set_leading(peer.address.encode(), 1)
        assert stage.path.holds.want_keys([b"k"]) == []
        await lead_instead_of_the_asked(stage, here)
        name, fields = await stage.record()
        assert (name, fields[1:]) == ("key_copy", (b"k", COPY_LACKING))
        assert stage.store.waiting.empty()


@pytest.mark.parametrize(("command", "klass"), [(("INCR", "k"), COMMUTE), (("LPUSH", "k", "v"), ORDERED)])
async def test_who_may_have_a_missed_write_twice_does_not_publish_the_key_when_it_leads(
    tmp_path: Path, command: tuple[str, ...], klass: int
) -> None:
    """A value names only its latest writes, and the log of missed writes brings older ones."""
    async with OrderingStage.open(tmp_path) as stage:
        here, missed = b"127.0.0.1:8101", (int(time.time() * 1000) + 1) << 16  # behind the node's start
        stage.path.turns.set_leading(here, 0)
        for peer in stage.peers:
            assert stage.path.turns.set_leading(peer.address.encode(), 1)
        asking = await stage.asking_peer()
        while time.time() * SECOND <= missed + 2:  # else its start would move with its clock
            await asyncio.sleep(0)
        send_near(asking, RESTORE, missed + 2, WHOLE, 3, reach=missed)
        assert (await stage.store.request())[1][0] == b"RESTORE"
        stage.store.reply(b"+OK\r\n")
        await asking.reply()
        await applied(stage, asking, *command, data=extension(missed, klass, 1, flags=EXTENSION_RESENT))
        await lead_instead_of_the_asked(stage, here)
        records: list[tuple[str, tuple[object, ...]]] = []
        await stage.until(lambda: records.extend(stage.records()) or records or not stage.store.waiting.empty())
        assert [(name, fields[1:]) for name, fields in records] == [("key_copy", (b"k", COPY_LACKING))]


@pytest.mark.parametrize("is_answered", [True, False])
async def test_what_a_killed_process_had_only_begun_keeps_no_value_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_answered: bool
) -> None:
    memory = mmap.mmap(-1, memory_bytes())
    before, pushed = WriteTable(0, recents=262144, memory=memory), (int(time.time() * 1000) << 16) - SECOND
    assert before.seen_id((99, 1, 0, 1)) == before.note_key(b"k", ORDERED, (99, 1, 0, 1), pushed) == NOTE_APPLY
    for at_ns in (1, 2) if is_answered else ():
        before.settle_until(at_ns, at_ns)
    monkeypatch.setattr(ReplicaStage, "memory", memory)
    async with OrderingStage.open(tmp_path) as stage:
        for other in stage.peers:
            assert stage.path.turns.set_leading(other.address.encode(), 1)
        peer = await stage.asking_peer()
        send_near(peer, RESTORE, pushed + SECOND, WHOLE, 3, 2)
        if is_answered:
            assert (await peer.reply()).payload == b"+OK\r\n"
            assert stage.store.waiting.empty()
        else:
            assert (await stage.store.request())[1][0] == b"RESTORE"


async def test_a_lead_that_does_not_know_whether_it_has_a_write_does_not_publish_the_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rack to which the write is new would take the value, and then apply the write again."""
    memory = mmap.mmap(-1, memory_bytes())
    before, pushed = WriteTable(0, recents=262144, memory=memory), (int(time.time() * 1000) << 16) - SECOND
    assert before.seen_id((99, 1, 0, 1)) == before.note_key(b"k", ORDERED, (99, 1, 0, 1), pushed) == NOTE_APPLY
    monkeypatch.setattr(ReplicaStage, "memory", memory)
    async with OrderingStage.open(tmp_path) as stage:
        for peer in stage.peers:
            stage.path.turns.set_leading(peer.address.encode(), 0)
        assert stage.path.turns.set_leading(b"127.0.0.1:8101", stage.path.turns.can_lead())
        asking = await stage.asking_peer()
        for key in ("k", "l"):
            asking.send(hiredis.pack_command(("EXISTS", key)), pack_extension(ExtensionFields(flags=EXTENSION_LEAD)))
            assert (await asking.reply()).payload == b":1\r\n"
        assert (await stage.store.request())[1] == [b"EXISTS", b"l"]
        stage.path.unsure.keys_settled([b"k"])
        while (await stage.store.request())[1] != [b"EXISTS", b"k"]:
            pass
