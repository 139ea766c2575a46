"""A datastore for tests of its dialect, and a connection that carries questions to it, without an event loop."""

import asyncio
import socket
from typing import Any, TypeVar

from dynomite_mp.datastore.question import Question, Requests, answer
from dynomite_mp.datastore.redis.dialect import Redis
from dynomite_mp.protocol.redis.requests import request
from tests.kit.load.bare_store import BareStore

T = TypeVar("T")


class Link:
    """`exchanges`: what the questions so far took."""

    def __init__(self, store: BareStore) -> None:
        self.sock = socket.create_connection((store.host, store.port), timeout=20)
        self.exchanges = 0

    def ask(self, question: Question[T]) -> T:
        async def exchange(asked: Requests) -> list[Any]:
            self.exchanges += 1
            return self.replies(b"".join(asked.payloads), asked.replies)

        return asyncio.run(answer(question, exchange))

    def replies(self, data: bytes, count: int) -> list[Any]:
        self.sock.sendall(data)
        parser = Redis().replies()
        replies: list[Any] = []
        while len(replies) < count:
            parser.feed(self.sock.recv(65536))
            while (reply := parser.gets()) is not False:
                replies.append(reply)
        return replies

    def raw(self, data: bytes) -> bytes:
        """A short reply, as it comes."""
        self.sock.sendall(data)
        return self.sock.recv(4096)

    def call(self, *words: str | bytes | int) -> Any:
        (reply,) = self.replies(request(*words), 1)
        assert not isinstance(reply, Exception), reply
        return reply
