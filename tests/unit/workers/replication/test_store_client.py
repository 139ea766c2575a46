"""The replication process's own connection to the datastore: what a loss, a refusal and a question given up leave."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import hiredis
import pytest

from dynomite_mp.config.reading import Address
from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable, in_steps
from dynomite_mp.enums import DataStore
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.replication import store_client
from dynomite_mp.workers.replication.store_client import StoreClient

REDIS = DIALECTS[DataStore.REDIS]


class PlayedStore:
    """Counts up: each question for its size gets the next number; `waits` holds the replies back."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.connections = 0
        self.asked = asyncio.Event()
        self.go_on = asyncio.Event()
        self.go_on.set()
        self.is_closing = False
        self._size = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        parser = hiredis.Reader()
        with contextlib.closing(writer):
            while data := await reader.read(1000):
                parser.feed(data)
                while (words := parser.gets()) is not False:
                    self.asked.set()
                    await self.go_on.wait()
                    if self.is_closing:
                        return
                    if words[0] == b"AUTH":
                        writer.write(b"+OK\r\n" if words[1:] == [b"right"] else b"-WRONGPASS invalid password\r\n")
                    else:
                        self._size += 1
                        writer.write(b":%d\r\n" % self._size)


@pytest.fixture
async def played(tmp_path: Path) -> AsyncIterator[PlayedStore]:
    made = PlayedStore(tmp_path / "store")
    server = await asyncio.start_unix_server(made.serve, made.path)
    yield made
    server.close()


def client(played: PlayedStore, password: str | None = None) -> StoreClient:
    address = DatastoreAddress(Address("", 0, str(played.path)), managed=False, password=password)
    return StoreClient(address, REDIS)


async def test_questions_of_several_tasks_take_turns_on_one_connection(played: PlayedStore) -> None:
    with contextlib.closing(client(played, "right")) as store:
        sizes = await asyncio.gather(*(store.ask(REDIS.count()) for _ in range(20)))
    assert (sizes, played.connections) == (list(range(1, 21)), 1)


async def test_after_a_loss_the_next_question_is_answered(played: PlayedStore) -> None:
    with contextlib.closing(client(played)) as store:
        played.is_closing = True
        with pytest.raises(DatastoreUnreachable, match=f"datastore at {played.path}: closed the connection"):
            await store.ask(REDIS.count())
        played.is_closing = False
        assert (await store.ask(REDIS.count()), played.connections) == (1, 2)


async def test_the_reply_to_a_question_that_was_given_up_answers_no_other(played: PlayedStore) -> None:
    with contextlib.closing(client(played)) as store:
        played.go_on.clear()
        asking = asyncio.create_task(store.ask(REDIS.count()))
        await played.asked.wait()
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking
        played.go_on.set()
        assert (await store.ask(REDIS.count()), played.connections) == (2, 2)


async def test_a_wrong_password_is_said_with_what_to_do(played: PlayedStore) -> None:
    with (
        contextlib.closing(client(played, "wrong")) as store,
        pytest.raises(DatastoreUnreachable, match="WRONGPASS invalid password; see datastore_user and"),
    ):
        await store.ask(REDIS.count())


async def test_nobody_is_asked_where_there_is_no_datastore(tmp_path: Path) -> None:
    for address in (None, DatastoreAddress(Address("", 0, str(tmp_path / "nobody")), managed=True)):
        with pytest.raises(DatastoreUnreachable):
            await StoreClient(address, REDIS).ask(REDIS.count())


async def test_other_tasks_run_between_the_steps_of_a_computation(played: PlayedStore) -> None:
    def steps():
        for _ in range(3):
            asyncio.get_running_loop().call_soon((ran := asyncio.Event()).set)
            yield
            assert ran.is_set()

    with contextlib.closing(client(played)) as store:
        await store.ask(in_steps(steps()))


async def test_only_a_datastore_that_reports_no_work_times_out(played: PlayedStore, monkeypatch) -> None:
    now_s = asyncio.get_running_loop().time()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
    with contextlib.closing(client(played)) as store:
        played.go_on.clear()
        asking = asyncio.create_task(store.ask(REDIS.count()))
        await played.asked.wait()
        for _ in range(10):
            now_s += store_client.ANSWER_S / 2
            store_client.extend_timeouts()
            await asyncio.sleep(0)
        assert not asking.done()
        now_s += store_client.ANSWER_S + 1
        with pytest.raises(DatastoreUnreachable, match="no reply in time"):
            await asking
        played.go_on.set()
