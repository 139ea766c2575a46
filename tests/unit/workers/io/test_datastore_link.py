"""Datastores that close connections on which nothing is asked."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import hiredis
import pytest

from dynomite_mp.workers.io import datastore_link
from dynomite_mp.workers.io.path.datastore_conn import DatastoreConn
from tests.unit.workers.io.io_stage import Stage


async def test_what_an_idle_datastore_has_closed_is_made_anew_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datastore_link, "STEADY_S", 0)
    async with Stage.open(tmp_path) as stage:
        monkeypatch.setattr(datastore_link, "BACKOFF_FIRST_MS", 3_600_000)
        before = [link.times_up for link in stage.links]
        stage.store.drop_connections()
        await stage.until(lambda: all(link.times_up > up for link, up in zip(stage.links, before, strict=True)))


async def test_one_that_goes_away_at_once_again_is_not_asked_without_a_rest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datastore_link, "STEADY_S", 3600)
    async with Stage.open(tmp_path) as stage:
        for link in stage.links:
            link._backoff_ms = 3_600_000
        stage.store.drop_connections()
        await stage.until(lambda: not any(link.is_up for link in stage.links))
        await asyncio.sleep(0)
        assert all(link._timer is not None and not link.is_up for link in stage.links)


async def test_a_value_that_it_does_not_take_is_not_sent_to_it(tmp_path: Path) -> None:
    """It would close the connection, and what others had asked there would be lost with that."""
    async with Stage.open(tmp_path) as stage:
        stage.store.limits_reply = b"*2\r\n$18\r\nproto-max-bulk-len\r\n$2\r\n50\r\n"
        stage.store.drop_connections()
        await stage.until(lambda: not all(link.is_up for link in stage.links))
        await stage.until(lambda: all(link.is_up for link in stage.links))
        client = await stage.client()
        await stage.until(lambda: all(link._awaited == [] for link in stage.links))
        with pytest.raises(hiredis.ReplyError, match="larger than the datastore's proto-max-bulk-len"):
            raise await client.call("SET", "k", "x" * 51)
        client.send("MSET", *(word for number in range(10) for word in (number, "x" * 50)))
        assert (await stage.store.request())[1][0] == b"MSET"


async def test_one_that_stalls_keeps_its_connections(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What it finds in them when it goes on would come behind newer writes."""
    async with Stage.open(tmp_path, timeout_ms=20) as stage:
        monkeypatch.setattr(datastore_link, "KEEP_S", 0.001)
        stage.store.ping_reply = b""
        for link in stage.links:
            assert link._conn is not None
            link._keep(link._conn)
        client = await stage.client()
        client.send("SET", "k", "1")
        assert (await stage.store.request())[1][0] == b"SET"
        with pytest.raises(hiredis.ReplyError, match="outcome unknown"):
            raise await client.reply()
        assert all(link.is_up and link.times_up == 1 for link in stage.links)


async def test_it_hears_of_every_connection_now_and_then(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datastore_link, "KEEP_S", 0.001)
    async with Stage.open(tmp_path) as stage:
        heard = [0] * len(stage.links)
        for place, link in enumerate(stage.links):

            def keep(conn: DatastoreConn, place: int = place, ask: Callable[..., None] = link._keep) -> None:
                heard[place] += 1
                ask(conn)

            monkeypatch.setattr(link, "_keep", keep)
        await stage.until(lambda: min(heard) >= 3)
        assert all(link.is_up and link.times_up == 1 for link in stage.links)
