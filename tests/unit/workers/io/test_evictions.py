"""A name that the node cannot log holds up no other eviction."""

import asyncio
from types import SimpleNamespace

import pytest

from dynomite_mp.enums import DataStore
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands import evictions


@pytest.mark.parametrize("oldest", [RESERVED + b"0", b"moved"], ids=["position", "key of another shard"])
def test_a_new_leader_logs_the_evictions_behind_a_name_that_it_does_not_lead(monkeypatch, oldest):
    evicted, led, groups, sent, tasks = [oldest, b"key"], set(), {}, [], []

    async def replies_to(*_):
        while evicted:
            yield [[b"pmessage", b"", b"__keyevent@0__:evicted", evicted.pop(0)]]

    async def send(_session, asked):
        sent.append(asked)
        return request(b"notify-keyspace-events", b"Ee") if asked == evictions.GET_FLAGS else b"+OK\r\n"

    def spawn(job):
        tasks.append(asyncio.create_task(job))
        return tasks[-1]

    async def check():
        subject.check()
        while tasks:
            await tasks.pop()

    monkeypatch.setattr(evictions, "replies_to", replies_to)
    path = SimpleNamespace(
        is_first_worker=True, is_logged=True, leads=led.__contains__, group_of=lambda name: groups.get(name, 0)
    )
    config = SimpleNamespace(data_store=DataStore.REDIS)
    context = SimpleNamespace(command_path=path, config=config, send=send, spawn=spawn)
    events = SimpleNamespace(needs_evictions=True, note_eviction_policy=lambda _: None)
    subject = evictions.Evictions(context, SimpleNamespace(may_log_evictions=True), events, object())
    asyncio.run(check())
    led.add(b"key")
    groups[b"moved"] = 1
    asyncio.run(check())
    assert transactions.wrap([b"key"], transactions.EVICTED) in sent
