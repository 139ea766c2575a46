"""A whole datastore is copied, out of a real one into another; and what becomes of a copy that broke off."""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest

from dynomite_mp.config.reading import Address
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.store.question import Requests, answer
from dynomite_mp.store.redis import Redis, RedisReplication
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import open_store
from dynomite_mp.workers.replication.calls import CallError
from dynomite_mp.workers.replication.catch_up import store_copy as subject
from dynomite_mp.workers.replication.catch_up import store_lending
from dynomite_mp.workers.replication.catch_up.store_copy import StoreCopy
from dynomite_mp.workers.replication.catch_up.store_lending import StoreLending
from dynomite_mp.workers.replication.store_client import StoreClient
from tests.kit.load.bare_store import BareStore, StoreNotFoundError, find_store_binary
from tests.unit.store.redis_link import Link

UNFOLLOW = request("REPLICAOF", "NO", "ONE")


class Calls:
    """Both nodes in one: who asks the other one is answered here."""

    local_address = "own:1"

    def __init__(self) -> None:
        self.is_cut = False
        self.handlers: dict[str, Any] = {"hints": self.hints, "hints_place": self.place, "hints_reached": self.place}

    async def hints(self, _node: str) -> tuple[int, bool]:
        """Nobody has missed a write."""
        return 0, False

    async def place(self, _node: str, _place: int = 0) -> int:
        return 0

    async def call(self, _address: str, verb: str, *args: Any, **_limits: int) -> Any:
        if self.is_cut:
            raise CallError("the node is gone")
        return await self.handlers[verb](*args)


@pytest.fixture
def links(tmp_path: Path) -> Iterator[list[Link]]:
    """To two datastores, which answer on unix sockets `0` and `1` as well."""
    try:
        find_store_binary()
    except StoreNotFoundError as error:
        pytest.skip(str(error))
    with contextlib.ExitStack() as stack:
        options = [("--unixsocket", str(tmp_path / name)) for name in ("0", "1")]
        made = [Link(stack.enter_context(BareStore(options=one))) for one in options]
        for link in made:
            stack.enter_context(link.sock)
        yield made


@pytest.mark.parametrize("twin", ["other:1", ""])
async def test_all_keys_of_the_other_datastore_come_and_no_other_is_left(
    links: list[Link], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, twin: str
) -> None:
    """By the datastores' own replication where they have the same keys, else out of a snapshot, in which some are
    somebody else's."""
    monkeypatch.setattr(subject, "SETTLE_S", 0.05)
    source, own = links
    source.call("MSET", *(part for number in range(500) for part in (f"key:{number}", "value" * number)))
    source.call("RPUSH", "list", *range(1000))
    own.call("SET", "old", "value")
    addresses = [DatastoreAddress(Address("", 0, str(tmp_path / name)), managed=True) for name in ("0", "1")]
    stores = [StoreClient(address, Redis()) for address in addresses]
    calls: Any = Calls()
    told: list[bool] = []
    lending = StoreLending(calls, addresses[0], stores[0], RedisReplication(), lambda: True)
    copy = StoreCopy(calls, addresses[1], stores[1], RedisReplication(), lambda is_done, *_: told.append(is_done))
    assert await copy.take({"other:1": lambda key: key != b"list"}, twin)
    lending.close()
    for store in stores:
        store.close()
    assert own.call("DBSIZE") == 500 + bool(twin)
    assert own.call("GET", "key:499") == b"value" * 499
    assert b"role:master" in own.call("INFO", "replication")
    assert told[-1] and not any(told[:-1])


async def test_a_copy_that_broke_off_is_over_when_the_datastore_has_loaded_what_came() -> None:
    """It takes no other command before."""
    loading = hiredis.ReplyError("LOADING the dataset is loaded in memory")
    answers = iter([loading, loading, b"OK"])
    asked, told = [], []

    async def exchange(requests: Requests) -> list[Any]:
        asked.append(requests.payloads[0])
        if requests.payloads[0] == UNFOLLOW:
            return [next(answers)]
        return [hiredis.ReplyError("ERR DB index is out of range")] * requests.replies

    store: Any = SimpleNamespace(ask=lambda question: answer(question, exchange))
    address = DatastoreAddress(Address("", 0, "/datastore.sock"), managed=True)
    copy = StoreCopy(SimpleNamespace(), address, store, RedisReplication(), lambda *said: told.append(said))
    await copy.give_up()
    assert asked[:4] == [UNFOLLOW] * 3 + [request("SELECT", 1)]
    assert [is_done for is_done, *_ in told] == [False, False, True]


async def test_a_datastore_keeps_what_it_has_where_a_snapshot_breaks_off(
    links: list[Link], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject, "SETTLE_S", 0.05)
    rng = random.Random(7)
    source, own = links
    source.call("MSET", *(part for number in range(500) for part in (f"key:{number}", rng.randbytes(5000))))
    own.call("SET", "old", "value")
    addresses = [DatastoreAddress(Address("", 0, str(tmp_path / name)), managed=True) for name in ("0", "1")]
    stores = [StoreClient(address, Redis()) for address in addresses]
    calls: Any = Calls()
    wanted: list[bytes] = []

    def is_wanted(key: bytes) -> bool:
        """The node goes when some of them have come."""
        wanted.append(key)
        calls.is_cut = len(wanted) > 10
        return True

    lending = StoreLending(calls, addresses[0], stores[0], RedisReplication(), lambda: True)
    copy = StoreCopy(calls, addresses[1], stores[1], RedisReplication(), lambda *_: None)
    assert not await copy.take({"other:1": is_wanted})
    lending.close()
    for store in stores:
        store.close()
    assert 10 < len(wanted) < 500
    assert own.call("KEYS", "*") == [b"old"]
    assert own.call("INFO", "keyspace").count(b"keys=") == 1


async def test_a_datastore_waits_for_more_copies_again_when_the_last_one_is_over(
    links: list[Link], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second one begins while the first is still connecting."""
    first, second = asyncio.Event(), asyncio.Event()

    async def connect(*args: Any) -> Any:
        if first.is_set():
            second.set()
        first.set()
        await second.wait()
        return await open_store(*args)

    monkeypatch.setattr(store_lending, "open_store", connect)
    lent, setting = links[0], "repl-diskless-sync-delay"
    lent.call("CONFIG", "SET", setting, 7)
    host, port = lent.sock.getpeername()
    address = DatastoreAddress(Address(host, port), managed=False)
    calls: Any = Calls()
    store = StoreClient(address, Redis())
    StoreLending(calls, address, store, RedisReplication(), lambda: True)
    pipe = calls.handlers["store_pipe"]
    opening = asyncio.create_task(pipe(1, request("PING")))
    await first.wait()
    assert await pipe(2, request("PING")) == await opening == b"+PONG\r\n"
    assert lent.call("CONFIG", "GET", setting)[1] == b"0"
    await pipe(1, b"", True)
    assert lent.call("CONFIG", "GET", setting)[1] == b"0"
    await pipe(2, b"", True)
    assert lent.call("CONFIG", "GET", setting)[1] == b"7"
    store.close()
