"""The events of a Sentinel, in the format of Redis."""

import asyncio
from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dynomite_mp.workers.io.commands.sentinel import SUBSCRIBERS_AT_ONCE, Sentinel
from dynomite_mp.workers.io.commands.sentinel_events import Named, events_between
from dynomite_mp.workers.io.service_watch import Contact, Outlook, Peer

A, B, C = ("a", 1), ("b", 2), ("c", 3)
WHOLE = Named(A, [B, C])


@pytest.mark.parametrize(
    ("old", "new", "was_down", "expected"),
    [
        (WHOLE, WHOLE, False, []),
        (WHOLE, Named(A, [B]), False, ["+sdown slave c:3 c 3 @ m a 1"]),
        (Named(A, [B]), WHOLE, False, ["+slave slave c:3 c 3 @ m a 1"]),
        (WHOLE, None, False, ["+sdown master m a 1"]),
        (WHOLE, None, True, []),
        (WHOLE, WHOLE, True, ["-sdown master m a 1"]),
        (None, Named(A, [B]), True, ["+switch-master m a 1 a 1", "+slave slave b:2 b 2 @ m a 1"]),
        (Named(A, [B]), Named(B, [A]), False, ["+switch-master m a 1 b 2", "+slave slave a:1 a 1 @ m b 2"]),
        (Named(A, [B]), Named(B, []), False, ["+switch-master m a 1 b 2", "+sdown slave a:1 a 1 @ m b 2"]),
    ],
)
def test_each_change_has_its_events(old, new, was_down, expected):
    events = events_between(old, new, "m", was_down=was_down)
    assert [f"{channel.decode()} {message}" for channel, message in events] == expected


def test_many_subscribers_get_their_events_in_order_and_in_batches():
    """A worker that wrote them all in one step would miss its heartbeats, and so cause the next failover."""
    heard = {Mock(address=f"10.0.0.9:{port}", conn=None, subscriptions={}): [] for port in range(100)}
    peers = tuple(Peer(name, Contact(name, 1)) for name in "ab")

    def notify(session, channel, message, **_):
        heard[session].append(f"{channel.decode()} {message.decode()}")

    async def fail_over():
        context = Mock(loop=asyncio.get_running_loop(), broadcasts=SimpleNamespace(handlers={}))
        context.config.sentinel_masters = "m"
        channels = SimpleNamespace(subscribers_of=lambda *_, **__: list(heard), notify=notify)
        watch = SimpleNamespace()
        Sentinel(context, watch, channels, Mock(), Mock(), None)
        for masters in (("a",), (), ("a",)):
            watch.outlook = Outlook("b", "", masters, peers)
            watch.on_change()
        counts = [0]
        for _ in heard:
            counts.append(sum(map(len, heard.values())))
            await asyncio.sleep(0)
        return counts

    steps = [after - before for before, after in pairwise(asyncio.run(fail_over()))]
    assert max(steps) <= SUBSCRIBERS_AT_ONCE < len(heard)
    expected = ["+switch-master m a 1 a 1", "+sdown master m a 1", "-sdown master m a 1"]
    assert all(events == expected for events in heard.values())
