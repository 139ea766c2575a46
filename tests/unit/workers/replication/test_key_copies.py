"""Copies of keys: which are made at all. The real ones, between nodes, are in tests/e2e/recovery/test_key_copies.py."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from dynomite_mp.cluster.replicas.key_sources import DISORDERED, LACKING, Sources
from dynomite_mp.cluster.topology import Node, Topology
from dynomite_mp.enums import DataStore
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.proto.dnode.frames import ExtensionFields
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.store.dialect import DIALECTS
from dynomite_mp.workers.replication.calls import CallError
from dynomite_mp.workers.replication.key_copies import copies as subject
from dynomite_mp.workers.replication.key_copies import order as key_order
from dynomite_mp.workers.replication.key_copies.copies import KeyCopies

REDIS = DIALECTS[DataStore.REDIS]
ID = [1, 1, 0, 1]
IN_ORDER = [9, 1, 0, [ID], [0, 0], [], [9]]
OUT_OF_ORDER = [9, 1, DISORDERED, [ID], [0, 0], [], [9]]
LACKS = [9, 1, DISORDERED | LACKING, [ID], [0, 0], [], [9]]


def resp_of(value: Any) -> bytes:
    if isinstance(value, int):
        return b":%d\r\n" % value
    return b"*%d\r\n" % len(value) + b"".join(map(resp_of, value))


class Source:
    """Another rack's node: what it knows of every key."""

    def __init__(self) -> None:
        self.handlers: dict[str, Any] = {}
        self.asked: list[bytes] = []
        self.called: list[tuple[str, Sequence[bytes]]] = []
        self.known = IN_ORDER
        self.away: set[str] = set()
        self.replies = {b"PEXPIRETIME": b":-1\r\n", b"DUMP": b"$1\r\nx\r\n"}

    async def call(self, _address: str, verb: str, keys: Sequence[bytes], **_more: object) -> bool:
        self.called.append((verb, keys))
        return True

    async def ask_many(
        self, address: str, payloads: Sequence[bytes], **_more: object
    ) -> list[tuple[bytes, ExtensionFields | None]]:
        if address in self.away:
            raise CallError(address)
        self.asked += payloads
        replies = {b"DYNO": resp_of(self.known), **self.replies}
        return [(replies[payload.split(b"\r\n")[2]], None) for payload in payloads]


class Holder:
    """The io worker: what its write table says, and what it was told to apply."""

    def __init__(self, known: list[Any]) -> None:
        self.known = known
        self.applied: list[bytes] = []
        self.commands: list[bytes] = []
        self.copies: KeyCopies | None = None
        self.is_stopped = False
        self.kept: list[bytes] = []  # of these the own value is right
        self.refuses: dict[bytes, bytes] = {}  # commands with this word, with this error
        self.gone: set[bytes] = set()  # keys of an io worker that has just ended

    def key_hold(self, copy_id: int, keys: Sequence[bytes]) -> None:
        assert self.copies is not None
        self.copies.on_held(0, copy_id, [(key, self.known) for key in keys])

    def key_ask(self, copy_id: int, keys: Sequence[bytes], most: int) -> None:
        if not self.is_stopped:
            asyncio.get_running_loop().call_soon(self.key_hold, copy_id, [key for key in keys if key not in self.gone])

    def key_apply(self, copy_id: int, rows: Sequence[tuple[bytes, Any, Any]]) -> None:
        assert self.copies is not None
        self.applied += [key for key, _known, _commands in rows]
        self.commands += [command for _key, _known, commands in rows for command in commands]
        self.copies.on_applied(
            copy_id, [(key, next((self.refuses[word] for word in self.refuses if word in commands[0]), b""))
                      for key, _known, commands in rows]
        )  # fmt: skip

    def key_release(self, copy_id: int) -> None:
        pass

    def key_compared(self, keys: Sequence[bytes]) -> None:
        self.kept += keys


def made(known: list[Any], *more: Node) -> tuple[KeyCopies, Holder, Source]:
    source, holder = Source(), Holder(known)
    nodes = [Node("dc", "r1", "me", 1, (0,), is_local=True), Node("dc", "r2", "other", 1, (0,)), *more]
    sources = Sources(Topology.build(nodes), hash_name="murmur", hash_tag=b"")
    copies: Any = KeyCopies(source, lambda _index: holder, 1, sources, REDIS)  # type: ignore[arg-type]
    holder.copies = copies
    return copies, holder, source


async def idle(copies: KeyCopies) -> None:
    while copies.pending:
        await asyncio.sleep(0)


async def test_what_came_in_the_wrong_order_is_copied() -> None:
    copies, holder, _source = made(OUT_OF_ORDER)
    copies.want([b"k"], is_order=True)
    await idle(copies)
    assert holder.applied == [b"k"] and copies.failed == 0


async def test_who_is_away_may_have_what_all_others_lack(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "WHOLE_S", 0.02)
    copies, holder, source = made(LACKS, Node("dc", "r3", "third", 1, (0,)))
    source.known = LACKS
    source.away.add("third:1")
    copies.want_lacking([b"k"])
    async with asyncio.timeout(5):
        while copies.failed < 2:
            await asyncio.sleep(0)
    assert holder.kept == holder.applied == [] and len(list(copies.left())) == 1
    source.away.clear()
    source.known = IN_ORDER
    async with asyncio.timeout(5):
        while any(copies.left()):
            await asyncio.sleep(0)
    assert holder.applied == [b"k"]


async def test_what_an_overwrite_has_put_in_order_meanwhile_is_not() -> None:
    copies, holder, source = made(IN_ORDER)
    copies.want([b"k"], is_order=True)
    await idle(copies)
    assert holder.applied == [] and source.asked == [] and copies.copied == 1
    assert holder.kept == [b"k"]


async def test_for_another_reason_it_is_copied_all_the_same() -> None:
    copies, holder, _source = made(IN_ORDER)
    copies.want([b"before", b"after"])
    copies.want([b"before"], is_order=True)
    copies.want([b"k"], is_order=True)
    copies.want([b"k"])
    await idle(copies)
    assert sorted(holder.applied) == [b"after", b"before", b"k"]


async def test_the_first_in_order_tells_the_others_to_look_again() -> None:
    """They may have looked before it had the writes; once is enough as long as no other write comes."""
    copies, holder, source = made(OUT_OF_ORDER)
    source.known = OUT_OF_ORDER
    for _ in range(2):
        copies.want([b"k"], is_order=True)
        await idle(copies)
    assert holder.applied == [] and source.called == [("look", [b"k"])]
    holder.known = source.known = [10, *OUT_OF_ORDER[1:]]
    copies.want([b"k"], is_order=True)
    await idle(copies)
    assert source.called == [("look", [b"k"])] * 2


async def test_what_is_known_is_told_to_all_who_ask_at_once() -> None:
    """Two comparisons that look at the same keys at the same time, and copies of these keys: a stamp that is not told
    would be taken for that of a key that was not written for long."""
    copies, _holder, _source = made(IN_ORDER)
    copies.want([b"k"])
    found = await asyncio.gather(copies.known([b"k", b"l"]), copies.known([b"l", b"k"]))
    assert all({key: one.stamp for key, one in known.items()} == {b"k": 9, b"l": 9} for known in found)
    await idle(copies)


async def test_what_cannot_be_told_is_not_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "ASKED_S", 0.01)
    copies, holder, _source = made(IN_ORDER)
    holder.gone = {b"l"}
    with pytest.raises(subject.UnknownError):
        await copies.known([b"k", b"l"])
    holder.is_stopped = True
    with pytest.raises(subject.UnknownError):
        await copies.known([b"k"])


async def test_who_is_told_so_looks_at_once() -> None:
    copies, holder, source = made(OUT_OF_ORDER)
    await source.handlers["look"]([b"k"])
    await idle(copies)
    assert holder.applied == [b"k"]


async def test_what_may_lose_nothing_waits_for_a_source_with_all_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "TRY_S", 0.2)
    copies, holder, source = made([9, 1, 0, [ID, [1, 1, 0, 2]], [0, 0], [], [9, 8]])
    lacks_it = [9, 1, 0, [ID], [0, 0], [], [9]]
    source.known = lacks_it
    assert await copies.on_call([b"k"], ["other:1"], "", True) == [b"k"]
    assert not holder.applied
    asyncio.get_running_loop().call_later(0.05, setattr, source, "known", holder.known)
    assert await copies.on_call([b"k"], ["other:1"], "", True) == []
    assert holder.applied == [b"k"]
    source.known, holder.applied = lacks_it, []
    assert await copies.on_call([b"k"], ["other:1"]) == []
    assert holder.applied == [b"k"], "where it is known that some will be lost"


async def test_a_copy_that_failed_is_tried_again_though_nobody_waits_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "TRY_S", 0.05)
    monkeypatch.setattr(subject, "TRY_AGAIN_S", (0.01, 0.01))
    copies, holder, source = made([9, 1, 0, [ID, [1, 1, 0, 2]], [0, 0], [], [9, 8]])
    whole, source.known = holder.known, [9, 1, 0, [ID], [0, 0], [], [9]]
    monkeypatch.setattr(holder, "key_hold", lambda _id, _keys: None)  # an io worker that has just ended
    monkeypatch.setattr(subject, "HELD_S", 0.01)
    copies.want([b"k"])
    await idle(copies)
    assert copies.failed == 1 and not holder.applied
    assert copies.pending == 0, "a node is not held back by a key that perhaps cannot be copied"
    monkeypatch.undo()
    source.known = whole
    async with asyncio.timeout(5):
        while not holder.applied:
            await asyncio.sleep(0)


async def test_the_order_of_a_source_that_is_to_be_mended_itself_is_looked_at_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(key_order, "LOOK_AGAIN_S", (0.01,))
    copies, holder, source = made(IN_ORDER)
    source.known = OUT_OF_ORDER
    copies.want([b"k"])
    await idle(copies)
    assert holder.applied == [b"k"]
    holder.known, source.known = OUT_OF_ORDER, IN_ORDER
    async with asyncio.timeout(5):
        while holder.applied != [b"k", b"k"]:
            await asyncio.sleep(0)


async def test_what_may_lack_a_write_is_copied_from_who_has_it_or_stays_wanted() -> None:
    """A newer write of this node alone does not make what it has right."""
    copies, holder, source = made([9, 1, 0, [ID, [1, 1, 0, 2]], [0, 0], [], [9, 8]])
    whole, source.known = holder.known, [8, 1, 0, [ID], [0, 0], [], [8]]
    copies.want_lacking([b"k"])
    async with asyncio.timeout(5):
        while copies.failed == 0:
            await asyncio.sleep(0)
    assert holder.applied == [] and holder.kept == [] and copies.pending == 1
    source.known = whole
    async with asyncio.timeout(5):
        await idle(copies)
    assert holder.applied == [b"k"]


async def test_where_all_racks_may_lack_a_write_another_datacenter_is_asked() -> None:
    copies, holder, source = made([9, 1, LACKING, [ID], [0, 0], [], [9]], Node("far", "r1", "there", 1, (0,)))
    near, far = [9, 1, LACKING, [ID], [0, 0], [], [9]], [9, 1, 0, [ID], [0, 0], [], [9]]
    ask_many = source.ask_many

    async def ask(address: str, payloads: Sequence[bytes], **more: object) -> Any:
        source.known = far if address == "there:1" else near
        return await ask_many(address, payloads, **more)

    source.ask_many = ask  # type: ignore[method-assign]
    copies.want_lacking([b"k"])
    async with asyncio.timeout(5):
        await idle(copies)
    assert holder.applied == [b"k"]


async def test_a_value_comes_with_its_expiry_out_of_redis_6_too() -> None:
    """Which tells only what is left, and what time it is."""
    copies, holder, source = made(IN_ORDER)
    source.replies |= {
        b"PEXPIRETIME": b"-ERR unknown command `PEXPIRETIME`, with args beginning with: `k`, \r\n",
        b"TIME": b"*2\r\n$10\r\n1700000000\r\n$6\r\n250000\r\n",
        b"PTTL": b":1500\r\n",
    }
    await copies.copy([b"k"])
    assert holder.commands == [request("RESTORE", "k", 1700000001750, "x", "REPLACE", "ABSTTL")]
    assert sum(b"DUMP" in payload for payload in source.asked) == 1, "a large value travels once"


async def test_a_key_that_moves_while_redis_6_is_asked_again_is_not_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "TRY_S", 0.05)
    copies, holder, source = made(IN_ORDER)
    source.replies[b"PEXPIRETIME"] = b"-ERR unknown command 'PEXPIRETIME'\r\n"
    source.replies |= {b"TIME": b"*2\r\n$1\r\n1\r\n$1\r\n0\r\n", b"PTTL": b":1500\r\n"}
    ask_many = source.ask_many

    async def ask(address: str, payloads: Sequence[bytes], **more: object) -> Any:
        if any(b"PTTL" in payload for payload in payloads):
            source.known = [source.known[0] + 1, *IN_ORDER[1:]]
        return await ask_many(address, payloads, **more)

    source.ask_many = ask  # type: ignore[method-assign]
    with pytest.raises(subject.CopyError):
        await copies.copy([b"k"])
    assert holder.applied == []


TOO_LARGE = WIRE_ERRORS["store_takes_less"].line


async def test_a_value_that_the_datastore_takes_in_parts_only_comes_in_parts() -> None:
    copies, holder, source = made(IN_ORDER)
    source.replies |= {b"TYPE": b"+list\r\n", b"LLEN": b":2\r\n", b"LRANGE": b"*2\r\n$1\r\na\r\n$1\r\nb\r\n"}
    holder.refuses = {b"RESTORE": TOO_LARGE}
    await copies.copy([b"k"])
    assert b"RESTORE" in holder.commands[0] and any(b"RPUSH" in command for command in holder.commands)
    assert copies.failed == 0


@pytest.mark.parametrize("refusal", [TOO_LARGE, b"-ERR Bad data format\r\n"])
async def test_what_the_datastore_never_takes_is_brought_by_nobody_again(
    caplog: pytest.LogCaptureFixture, refusal: bytes
) -> None:
    """A comparison is told that it still differs."""
    copies, holder, source = made(IN_ORDER)
    source.replies[b"TYPE"] = b"+string\r\n"
    holder.refuses = {b"RESTORE": refusal}
    assert await copies.on_call([b"k"], (), "other") == []
    assert len(holder.commands) == subject.REFUSALS_MOST
    assert await copies.on_call([b"k"], ["other"]) == [b"k"]
    copies.want([b"k"])
    await idle(copies)
    assert not copies.pending and caplog.text.count("does not take 1 values, one of them that of b'k'") == 3


async def test_what_it_takes_later_is_tried_for_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "TRY_S", 0.2)
    copies, holder, _source = made(IN_ORDER)
    holder.refuses = {b"RESTORE": b"-OOM command not allowed\r\n"}
    assert await copies.on_call([b"k"], (), "other") == [b"k"]
    assert len(holder.commands) > subject.REFUSALS_MOST


async def test_a_source_that_is_too_slow_for_a_batch_is_asked_for_less(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "ASK_MS", 0)  # every attempt is late
    monkeypatch.setattr(subject, "RETRY_S", 0)
    copies, holder, source = made(OUT_OF_ORDER)
    in_time = source.ask_many

    async def ask_many(address: str, payloads: Sequence[bytes], **more: object) -> Any:
        if len(payloads) > 20:
            raise CallError("no answer in time")
        return await in_time(address, payloads, **more)

    monkeypatch.setattr(source, "ask_many", ask_many)
    keys = [b"%d" % number for number in range(200)]
    await copies.copy(keys)
    assert sorted(holder.applied) == sorted(keys)
