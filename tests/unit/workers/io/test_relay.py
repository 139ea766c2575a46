"""A node that has missed broadcasts is told their subjects, and a change of the route loses or repeats none."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import msgpack
import pytest

from dynomite_mp.protocol.dnode import questions
from dynomite_mp.workers.calls.peer_calls import CallError
from dynomite_mp.workers.io.peers import broadcasts, relay


@pytest.mark.parametrize(("count", "told"), [(1, [["", 0]]), (relay.SUBJECTS_MOST + 1, None)])
def test_the_notice_is_repeated_until_it_arrives_and_needs_no_later_broadcast(monkeypatch, count, told):
    monkeypatch.setattr(relay, "RETRY_S", 0)
    sent = []

    async def ask_many(_address, frames, **_options):
        sent.append(frames)
        if len(sent) < 4:
            raise CallError("no answer")
        return [(questions.answer_of(b""), None)] * len(frames)

    async def run():
        sender, way = relay.Relay(SimpleNamespace(ask_many=ask_many, addresses=["b"]), [], None, 1), relay.Way("b")
        sender._ways = {"b": [way]}
        await sender.tell("b", b"note", {("", number) for number in range(count)})
        await way.sender

    asyncio.run(run())
    assert sent == [[questions.hear(b"note")], *[[questions.hear(msgpack.packb([(relay.MISSED, told)]))]] * 3]


@pytest.mark.parametrize(("answer", "missed"), [(b"answer", set()), (b"", {("", b"channel")})])
def test_an_unanswered_broadcast_takes_the_new_route_and_is_missed_only_if_that_fails(answer, missed):
    async def run():
        sent = asyncio.Queue()

        async def ask_many(address, frames, **_options):
            sent.put_nowait((address, frames))
            return await asyncio.Future() if address == "b" else [(questions.answer_of(answer), None)]

        sender, way = relay.Relay(Mock(ask_many=ask_many, addresses=[]), [], None, 1), relay.Way("b", "B")
        sender._ways = {"B": [way], "C": [relay.Way("c", "C")], questions.OWN_DATACENTER: [way]}
        told = sender._queue(way, b"note", {("", b"channel")})
        assert await sent.get() == ("b", [questions.hear(b"note")])
        sender.set_routes({"B": "C"})
        assert await sent.get() == ("c", [questions.hear(msgpack.packb([(relay.FORWARD, "B", b"note")]))])
        assert (await told, way.missed) == (answer, missed)
        sender._calls.disconnect.assert_called_with("b", relay.BROADCAST)

    asyncio.run(run())


def test_a_node_drops_a_batch_that_is_repeated_or_overtaken():
    async def run():
        path, heard = Mock(), []
        broadcasts.Broadcasts(path, Mock(), Mock(workers=[])).handlers["say"] = heard.append
        for batch in ([7, 1], [7, 1], [7, 3], [7, 2], [7, 3], [8, 1]):
            path.questions.on_hear(1, "", msgpack.packb([("say", batch), (broadcasts.NUMBER, *batch)]))
        assert heard == [[7, 1], [7, 3], [8, 1]]
        assert path.questions.answer.call_count == 6

    asyncio.run(run())


@pytest.mark.parametrize(("unreachable", "has_failed"), [({"B"}, False), (set(), True)])
def test_a_broadcast_waits_for_a_node_only_until_it_is_down_and_still_reaches_it(monkeypatch, unreachable, has_failed):
    monkeypatch.setattr(relay, "ANSWER_S", 3600)

    async def run():
        asked, back, heard = asyncio.Event(), asyncio.Event(), []

        async def ask_many(_address, frames, **_options):
            asked.set()
            await back.wait()
            heard.extend(frames)
            return [(questions.answer_of(b"answer"), None)] * len(frames)

        calls = Mock(ask_many=ask_many, has_failed=Mock(return_value=has_failed))
        sender = relay.Relay(calls, [], None, 1)
        sender._ways = {"B": [relay.Way("b", "B")]}
        sender.set_unreachable(frozenset(unreachable))
        told = asyncio.create_task(sender.tell("B", b"first"))
        await asked.wait()
        assert not (await asyncio.wait([told], timeout=3 * relay.LOOK_AGAIN_S))[0]

        calls.has_failed.return_value = True
        sender.set_unreachable(frozenset({"B"}))
        assert await told == b""

        sender.set_unreachable(frozenset())
        calls.hurry.assert_called_once_with("b", relay.BROADCAST)
        back.set()
        await sender._ways["B"][0].sender
        assert await sender.tell("B", b"second") == b"answer"
        assert heard == [questions.hear(b"first"), questions.hear(b"second")]

    asyncio.run(asyncio.wait_for(run(), 60))


def test_a_broadcast_does_not_wait_for_an_io_worker_that_has_ended(monkeypatch):
    monkeypatch.setattr(relay, "ANSWER_S", 3600)

    def to_worker(index, number, _broadcast):
        if index == 1:
            asyncio.get_running_loop().call_later(3 * relay.LOOK_AGAIN_S, sender.heard, number, b"answer")

    sender = relay.Relay(Mock(), [1, 2], to_worker, 1, lambda: {2})
    assert asyncio.run(asyncio.wait_for(sender.tell(questions.OWN_NODE, b"note"), 60)) == b"answer"
