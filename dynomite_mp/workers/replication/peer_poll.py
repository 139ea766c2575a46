"""Polls the other nodes in turn for their state, so that `status` knows it without gossip or client requests.

A network partition closes no connection, so only an unanswered poll reveals it.

Request routing does not use these results. It uses the state of its own connections (links.target_conn).
"""

import asyncio
import errno
import os
from collections import deque
from dataclasses import dataclass
from typing import Final

from dynomite_mp.enums import NodeState
from dynomite_mp.errors import ProtocolError
from dynomite_mp.ipc.bulletin import PeerRow
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.dnode import questions
from dynomite_mp.workers.calls.peer_calls import BROADCAST, CallError, NetflixNodeError, PeerCalls

ASKED_MOST: Final = 5  # nodes per second
ANSWER_MS: Final = 1500
MISSES: Final = 2  # a single miss may be a pause of this process
NOT_THERE: Final = os.strerror(errno.ECONNREFUSED)  # no miss: the connections show this, and show its end sooner


@dataclass(slots=True)
class Called:
    node: Node
    state: int = NodeState.UNKNOWN
    misses: int = 0
    asking: asyncio.Task[None] | None = None


class PeerPoll:
    def __init__(self, calls: PeerCalls) -> None:
        self._calls = calls
        self._called: deque[Called] = deque()

    def swap(self, topology: Topology) -> None:
        known = {one.node.address: one for one in self._called}
        self._called = deque(known.get(node.address) or Called(node) for node in topology.nodes() if not node.is_local)

    def close(self) -> None:
        while self._called:
            if asking := self._called.pop().asking:
                asking.cancel()

    def tick(self) -> None:
        for _ in range(min(ASKED_MOST, len(self._called))):
            self._called.rotate()
            one = self._called[0]
            if one.asking is None or one.asking.done():
                one.asking = asyncio.create_task(self._ask(one))

    def rows(self) -> tuple[PeerRow, ...]:
        """Return a row for each node whose polled state is neither UNKNOWN nor NORMAL."""
        states = ((one.node, NodeState.DOWN if one.misses >= MISSES else one.state) for one in self._called)
        usual = NodeState.UNKNOWN, NodeState.NORMAL
        return tuple(PeerRow(node.host, node.port, state=int(state)) for node, state in states if state not in usual)

    async def _ask(self, one: Called) -> None:
        address, asked = one.node.address, [questions.about_state()]
        try:
            asking = self._calls.ask_many(address, asked, timeout_ms=ANSWER_MS, kind=BROADCAST, is_hasty=True)
            ((reply, _),) = await asking
            one.state, one.misses = int(questions.call_answered(reply)), 0
        except (NetflixNodeError, ProtocolError):  # the node is alive, but does not know this request
            one.misses = 0
        except CallError as problem:
            one.state, one.misses = NodeState.UNKNOWN, 0 if NOT_THERE in str(problem) else one.misses + 1
            self._calls.hurry(address, BROADCAST)
