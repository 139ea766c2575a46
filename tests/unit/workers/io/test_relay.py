"""A node that has missed broadcasts is told their subjects."""

import asyncio
from types import SimpleNamespace

import msgpack
import pytest

from dynomite_mp.protocol.dnode import questions
from dynomite_mp.workers.calls.peer_calls import CallError
from dynomite_mp.workers.io.peers import relay


@pytest.mark.parametrize(("count", "told"), [(1, [["", 0]]), (relay.SUBJECTS_MOST + 1, None)])
def test_the_notice_is_repeated_until_it_arrives_and_needs_no_later_broadcast(monkeypatch, count, told):
    monkeypatch.setattr(relay, "RETRY_S", 0)
    sent = []

    async def ask_many(_address, frames, kind):
        sent.append(frames)
        if len(sent) < 4:
            raise CallError("no answer")
        return [(questions.answer_of(b""), None)] * len(frames)

    async def run():
        sender, way = relay.Relay(SimpleNamespace(ask_many=ask_many, addresses=["b"]), [], None, 1), relay.Way("b")
        sender._ways = {"b": [way]}
        await sender.tell("b", b"news", {("", number) for number in range(count)})
        await way.sender

    asyncio.run(run())
    assert sent == [[questions.hear(b"news")], *[[questions.hear(msgpack.packb([(relay.MISSED, told)]))]] * 3]
