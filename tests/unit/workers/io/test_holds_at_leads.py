"""While a lead copies a key, nothing that it executes may be overwritten by the copy, or read before its turn."""

from collections.abc import AsyncIterator
from pathlib import Path

import msgpack
import pytest
import pytest_asyncio

from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.proto.dnode.header import EXTENSION_LEAD
from dynomite_mp.proto.redis.requests import request
from tests.unit.workers.io.replica_stage import ReplicaStage
from tests.unit.workers.io.test_published_values import OrderingStage

SCRIPT = ("EVAL", "redis.call('incr', ARGV[1])", 1, "declared", "held")
COPY = [request("SET", "held", "7")]


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ReplicaStage]:
    async with OrderingStage.open(tmp_path) as opened:
        opened.dispatcher.context.swap(opened.topology())
        opened.path.turns.set_leading(b"127.0.0.1:8101", opened.path.turns.can_lead())
        opened.path.holds.set_on_applied(lambda *_row: None)
        yield opened


async def sent(stage, *words):
    """By a client of its own, and as far as it gets."""
    before = stage.cell("client_write_requests")
    (await stage.client()).send(*words)
    await stage.until(lambda: stage.cell("client_write_requests") > before)


async def executed(stage, count):
    return [(await stage.store.request())[1][0] for _ in range(count)]


async def has_counted(stage, key):
    """The reply of the script, until its effect has left."""
    notes = msgpack.packb([b"incr", key]) + msgpack.packb(1)
    stage.store.reply(b"*1\r\n$%d\r\n%b\r\n" % (len(notes), notes))
    await stage.peers[0].request()


async def test_a_script_waits_for_keys_that_it_does_not_name_and_later_writes_for_it(stage):
    holds = stage.path.holds
    assert holds.hold_keys(1, [b"held"]) == [b"held"]
    await sent(stage, *SCRIPT)
    await sent(stage, "INCR", "declared")
    assert holds.hold_keys(2, [b"another"]) == [], "copies without end would keep it waiting"
    assert holds.apply_key(1, b"held", None, COPY)
    assert await executed(stage, 3) == [b"SET", b"EVAL", b"INCR"]
    assert holds.hold_keys(2, [b"another"]) == [b"another"]


async def test_a_copy_does_not_follow_a_script_that_is_not_answered(stage):
    await sent(stage, *SCRIPT)
    await executed(stage, 1)
    stage.path.holds.hold_keys(1, [b"held"])
    assert not stage.path.holds.apply_key(1, b"held", None, COPY)


@pytest.mark.parametrize(
    ("written", "is_in_copy", "is_taken"), [(b"held", False, False), (b"held", True, True), (b"other", False, True)]
)
async def test_a_copy_has_what_a_script_wrote_that_had_left_before(stage, written, is_in_copy, is_taken):
    holds = stage.path.holds
    await sent(stage, *SCRIPT)
    await executed(stage, 1)
    holds.hold_keys(1, [b"held"])
    await has_counted(stage, written)
    assert holds.apply_key(1, b"held", holds.key_known(b"held") if is_in_copy else None, COPY) == is_taken


async def test_the_value_that_a_held_write_makes_is_read_behind_it(stage):
    stage.path.holds.hold_keys(1, [b"held"])
    await sent(stage, "SUNIONSTORE", "union", "held")
    assert stage.path.holds.apply_key(1, b"held", None, COPY)
    assert await executed(stage, 3) == [b"SET", b"SUNIONSTORE", b"DUMP"]


async def test_a_held_key_is_published_behind_its_copy(stage):
    stage.path.holds.hold_keys(1, [b"held"])
    asking = await stage.asking_peer()
    for key in ("held", "other"):
        asking.send(request("EXISTS", key), pack_extension(ExtensionFields(flags=EXTENSION_LEAD)))
        assert (await asking.reply()).payload == b":1\r\n"
    assert (await stage.store.request())[1] == [b"EXISTS", b"other"]
    assert stage.path.holds.apply_key(1, b"held", None, COPY)
    while (words := (await stage.store.request())[1]) != [b"SET", b"held", b"7"]:
        assert b"held" not in words
    while (await stage.store.request())[1] != [b"EXISTS", b"held"]:
        pass
