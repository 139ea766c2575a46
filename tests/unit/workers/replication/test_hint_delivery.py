"""Queues of missed writes, with a replica that is a table of answers."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, cast

import pytest

from dynomite_mp.compat.fanout import hint_queue
from dynomite_mp.compat.fanout.hint_delivery import HintQueues
from dynomite_mp.compat.fanout.hint_queue import HintQueue, now_ms
from dynomite_mp.compat.fanout.hints import Bounds, DirtyReason
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.ipc import messages
from dynomite_mp.protocol.dnode.frames import ExtensionFields, unpack_extension
from dynomite_mp.protocol.dnode.header import EXTENSION_NOT_EXECUTED, EXTENSION_RESENT
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.calls.peer_calls import CallError, NetflixNodeError, PeerCalls

NODE = "127.0.0.2:8101"
OVERWRITE, COMMUTE = 1, 2
GIB = 1 << 30


def hint(*words: bytes, kind: int = 0, timestamp: int = 0, conflict_class: int = OVERWRITE, sequence: int = 1) -> bytes:
    return messages.encode(messages.HINT, kind, NODE, 9, 3, 0, sequence, timestamp, conflict_class, 77, request(*words))


class FakeReplica:
    """What PeerCalls would say; `down` and the refusals are the test's to change."""

    def __init__(self) -> None:
        self.handlers: dict[str, Any] = {}
        self.down = False
        self.refuses: dict[bytes, tuple[bytes, int]] = {}  # first key: (reply, extension flags)
        self.cannot_copy: set[bytes] = set()
        self.is_c = False
        self.writes: list[tuple[bytes, ExtensionFields | None]] = []
        self.asked_for: list[int] = []  # how many writes came together
        self.copies: list[list[bytes]] = []
        self.asked = asyncio.Event()
        self.hurried: list[str] = []

    async def ask_many(
        self, address: str, payloads: Sequence[bytes], *, extensions: Sequence[bytes], timeout_ms: int, is_ours: bool
    ) -> list[tuple[bytes, ExtensionFields | None]]:
        assert address == NODE
        if is_ours and self.is_c:
            raise NetflixNodeError("a C node")
        self.asked.set()
        self.asked_for.append(len(payloads))
        if self.down:
            raise CallError("down")
        replies: list[tuple[bytes, ExtensionFields | None]] = []
        for payload, extension in zip(payloads, extensions, strict=True):
            key = payload.split(b"\r\n")[4]
            reply, flags = self.refuses.get(key, (b"+OK\r\n", 0))
            if reply == b"+OK\r\n" and not flags:
                self.writes.append((payload, unpack_extension(extension)))
            replies.append((reply, ExtensionFields(flags=flags)))
        return replies

    local_address = "10.0.0.1:8101"

    def hurry(self, address: str) -> None:
        self.hurried.append(address)

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int) -> Any:
        assert (address, verb) == (NODE, "copy")
        if self.is_c:
            raise NetflixNodeError("a C node")
        self.asked.set()
        if self.down:
            raise CallError("down")
        self.copies.append(sorted(args[0]))
        return [key for key in args[0] if key in self.cannot_copy]


Body = Callable[[FakeReplica, HintQueues, HintQueue], Awaitable[None]]


def with_queue(path: Path, body: Body, bounds: Bounds | None = None) -> None:
    async def main() -> None:
        replica = FakeReplica()
        queues = HintQueues(path, cast(PeerCalls, replica), bounds or Bounds(GIB))
        queues.start()
        try:
            async with asyncio.timeout(20):
                await body(replica, queues, queues.queue(NODE))
        finally:
            queues.close()

    asyncio.run(main())


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hint_queue, "BACKOFF_FIRST_S", 0.001)
    monkeypatch.setattr(hint_queue, "BACKOFF_MAX_S", 0.002)
    monkeypatch.setattr(hint_queue, "SETTLE_MS", 1)


def add(queue: HintQueue, *payloads: bytes) -> None:
    for payload in payloads:
        assert queue.log.append(payload, now_ms())
    queue.log.write()
    queue.wake()


async def until(condition: Callable[[], bool]) -> None:
    while not condition():
        await asyncio.sleep(0)


def test_timestamped_overwrites_are_sent_again_with_their_timestamp(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        add(queue, hint(b"SET", b"a", b"1", timestamp=500, sequence=7))
        await until(lambda: queue.log.records == 0)
        [(payload, extension)] = replica.writes
        assert payload == request(b"SET", b"a", b"1")
        assert extension is not None
        assert (extension.timestamp, extension.sequence, extension.origin_node) == (500, 7, 9)
        assert extension.flags == EXTENSION_RESENT
        assert replica.copies == []

    with_queue(tmp_path, body)


def test_of_several_overwrites_of_one_key_the_newest_is_sent(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        add(queue, *(hint(b"SET", b"a", b"%d" % i, timestamp=i) for i in (1, 3, 2)), hint(b"DEL", b"b", timestamp=9))
        replica.down = False
        await until(lambda: queue.log.records == 0)
        assert [payload for payload, _ in replica.writes] == [request(b"SET", b"a", b"3"), request(b"DEL", b"b")]

    with_queue(tmp_path, body)


def test_each_increment_is_sent_again_with_its_id(tmp_path: Path) -> None:
    """The replica knows which of them it has; a copy would lose those that only it has."""

    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        increments = [
            hint(b"INCR", b"n", conflict_class=COMMUTE, timestamp=1, sequence=i, kind=i % 2) for i in (1, 2, 3)
        ]
        add(queue, *increments)
        await until(lambda: queue.log.records == 0)
        assert [payload for payload, _ in replica.writes] == [request(b"INCR", b"n")] * 3
        assert [extension.sequence for _, extension in replica.writes if extension is not None] == [1, 2, 3]
        assert replica.copies == []

    with_queue(tmp_path, body)


def test_everything_else_becomes_a_copy_of_its_keys_once(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        add(
            queue,
            hint(b"INCR", b"n", conflict_class=COMMUTE, kind=2, timestamp=1),
            hint(b"INCR", b"n", conflict_class=COMMUTE, kind=2, timestamp=2),
            hint(b"SET", b"unstamped", b"1"),
            hint(b"SET", b"refused", b"1", kind=2, timestamp=3),
            hint(b"MSET", b"k1", b"1", b"k2", b"2"),
        )
        await until(lambda: queue.log.records == 0)
        assert replica.writes == []
        assert replica.copies == [[b"k1", b"k2", b"n", b"refused", b"unstamped"]]

    with_queue(tmp_path, body)


def test_nothing_is_acknowledged_before_the_replica_has_it(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        replica.cannot_copy = {b"n"}
        add(queue, hint(b"SET", b"a", b"1", timestamp=5), hint(b"INCR", b"n", conflict_class=COMMUTE))
        await replica.asked.wait()
        assert await queues.on_hints(NODE) == [2, False]
        replica.down = False
        await until(lambda: len(replica.copies) > 3)
        assert len(replica.writes) == 1  # what it has is not sent again
        assert await queues.on_hints(NODE) == [2, False]
        replica.cannot_copy = set()
        await until(lambda: queue.log.records == 0)
        assert await queues.on_hints(NODE) == [0, False]

    with_queue(tmp_path, body)


@pytest.mark.parametrize(
    ("reply", "flags"),
    [(b"-LOADING wait\r\n", 0), (b"-OOM no\r\n", 0), (b"+OK\r\n", EXTENSION_NOT_EXECUTED),
     (b"-ERR Storage: Datastore refused connection\r\n", 0)],
)  # fmt: skip
def test_a_refusal_that_may_pass_is_tried_again(tmp_path: Path, reply: bytes, flags: int) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        replica.refuses = {b"a": (reply, flags)}
        add(queue, hint(b"SET", b"a", b"1", timestamp=5), hint(b"SET", b"b", b"1", timestamp=6))
        await until(lambda: len(replica.writes) == 1)
        replica.asked.clear()
        await replica.asked.wait()
        assert queue.log.records == 2
        replica.refuses = {}
        await until(lambda: queue.log.records == 0)
        assert len(replica.writes) == 2

    with_queue(tmp_path, body)


@pytest.mark.parametrize("refusal", [b"-LOADING wait\r\n", b"-READONLY wait\r\n"])
def test_a_replica_that_takes_nothing_is_asked_for_one_write_until_it_does(tmp_path: Path, refusal: bytes) -> None:
    """Its datastore loads a copy, say, and what it cannot take yet would only cost both sides their time."""

    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        keys = [b"k%d" % i for i in range(50)]
        replica.refuses = dict.fromkeys(keys, (refusal, 0))
        add(queue, *(hint(b"SET", key, b"1", timestamp=i + 1) for i, key in enumerate(keys)))
        await until(lambda: len(replica.asked_for) > 5)
        replica.refuses = {}
        await until(lambda: queue.log.records == 0)
        assert replica.asked_for[:6] == [50, 1, 1, 1, 1, 1]
        assert replica.asked_for[-1] == 49  # the rest at once
        assert sorted(payload.split(b"\r\n")[4] for payload, _ in replica.writes) == sorted(keys)

    with_queue(tmp_path, body)


def test_one_write_that_is_refused_keeps_no_others_back(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        replica.refuses = dict.fromkeys((b"a", b"b"), (b"-LOADING wait\r\n", 0))
        add(queue, hint(b"SET", b"a", b"1", timestamp=5), hint(b"DEL", b"b", timestamp=6))
        await until(lambda: len(replica.asked_for) > 2)
        replica.refuses = {b"a": (b"-OOM no\r\n", 0)}
        await until(lambda: len(replica.writes) == 1)
        assert replica.writes[0][0] == request(b"DEL", b"b")
        assert queue.log.records == 2
        replica.refuses = {}
        await until(lambda: queue.log.records == 0)

    with_queue(tmp_path, body)


def test_nothing_is_on_its_way_to_a_replica_that_is_away(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        add(queue, hint(b"SET", b"a", b"1", timestamp=500))
        assert queues.is_bringing()
        await until(lambda: not queues.is_bringing())
        assert queue.log.records
        replica.down = False
        await until(lambda: not queue.log.records)
        add(queue, hint(b"SET", b"a", b"2", timestamp=501, sequence=2))
        assert queues.is_bringing()

    with_queue(tmp_path, body)


def test_a_replica_that_asks_for_what_it_missed_is_there(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        assert await replica.handlers["hints"](NODE) == [0, False]
        assert not replica.hurried
        replica.down = True
        add(queue, hint(b"SET", b"a", b"1", timestamp=500))
        await until(lambda: queue.is_away)
        assert await replica.handlers["hints"](NODE) == [1, False]
        assert replica.hurried == [NODE]

    with_queue(tmp_path, body)


@pytest.mark.parametrize("refusal", [b"-BUSYKEY it exists\r\n", WIRE_ERRORS["store_takes_less"].line])
def test_a_refusal_that_stays_becomes_a_copy(tmp_path: Path, refusal: bytes) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        replica.refuses = {b"a": (refusal, 0)}
        add(queue, hint(b"RESTORE", b"a", b"0", b"x", timestamp=5))
        await until(lambda: queue.log.records == 0)
        assert replica.copies == [[b"a"]]

    with_queue(tmp_path, body)


def test_a_restart_takes_up_the_logs_it_finds(tmp_path: Path) -> None:
    async def first(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        add(queue, *(hint(b"SET", b"k%d" % i, b"1", timestamp=i + 1) for i in range(50)))
        await replica.asked.wait()
        assert queues.queue(NODE).log.records == 50

    async def second(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        await until(lambda: queue.log.records == 0)
        assert len(replica.writes) == 50
        assert [row.name for row in queues.rows()] == [NODE]

    async def third(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        add(queue, hint(b"SET", b"last", b"1", timestamp=99))
        await until(lambda: queue.log.records == 0)
        assert len(replica.writes) == 1

    with_queue(tmp_path, first)
    with_queue(tmp_path, second)
    with_queue(tmp_path, third)


def test_records_past_their_age_make_the_queue_dirty(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        queue.log.append(hint(b"SET", b"old", b"1", timestamp=1), now_ms() - 5000)
        queue.log.append(hint(b"SET", b"new", b"1", timestamp=2), now_ms())
        queues.tick()
        assert queue.log.records == 1
        assert queue.log.dirty_reason == DirtyReason.OLD
        assert await queues.on_hints(NODE) == [1, True]
        [row] = queues.rows()
        assert (row.records, row.dirty) == (1, "records waited longer than hint_age_ms_max")

    with_queue(tmp_path, body, Bounds(GIB, 4000))


def test_a_write_that_names_no_key_makes_the_queue_dirty(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        add(queue, hint(b"FLUSHALL"))
        await until(lambda: queue.log.records == 0)
        assert queue.log.dirty_reason == DirtyReason.UNSENDABLE
        assert replica.writes == [] and replica.copies == []

    with_queue(tmp_path, body)


def test_a_rate_slows_a_queue_and_loses_nothing(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        queue._pace = hint_queue.Pace(1000, now_ms())
        add(queue, *(hint(b"SET", b"k%d" % i, b"1", timestamp=i + 1) for i in range(150)))
        await queues.sync()
        await until(lambda: queue.log.records == 0)
        assert len(replica.writes) == 150

    with_queue(tmp_path, body)


def test_an_overflow_makes_every_queue_dirty(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        remote_log = queues.queue_log("dc2")
        queues.overflowed([NODE, "127.0.0.3:8101"])
        assert [row.name for row in queues.rows()] == [NODE, "127.0.0.3:8101", "datacenter dc2"]
        assert all(row.dirty == "the ring to the replication process overflowed" for row in queues.rows())
        remote_log.close()

    with_queue(tmp_path, body)


def test_a_c_node_gets_the_overwrites_and_holds_nothing_up(tmp_path: Path) -> None:
    async def body(replica: FakeReplica, _queues: HintQueues, queue: HintQueue) -> None:
        replica.is_c = True
        add(queue, hint(b"INCR", b"n", conflict_class=COMMUTE, timestamp=1), hint(b"SET", b"a", b"1", timestamp=2))
        await until(lambda: queue.log.records == 0)
        assert len(replica.writes) == 1
        assert queue.log.dirty_reason == DirtyReason.UNSENDABLE

    with_queue(tmp_path, body)


def test_a_failed_sync_is_no_end_of_syncing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []

    def sync(fd: int) -> None:
        synced.append(fd)
        if len(synced) == 1:
            raise OSError(5, "Input/output error")

    monkeypatch.setattr("os.fdatasync", sync)

    async def body(replica: FakeReplica, queues: HintQueues, queue: HintQueue) -> None:
        replica.down = True
        add(queue, hint(b"SET", b"a", b"1", timestamp=5))
        await queues.sync()
        assert queue.log.dirty_reason == DirtyReason.DISK
        add(queue, hint(b"SET", b"a", b"1", timestamp=5))
        await queues.sync()
        assert len(synced) == 2

    with_queue(tmp_path, body)
