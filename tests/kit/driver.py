"""Runs workloads against real processes and records the history. Each client is a thread that stays at one node.

    with Driver(Workloads(seed=1), targets(cluster.nodes), "DC_QUORUM") as driver:
        ...                                       inject faults; driver.now_s() is the clock of the history
    driver.read_all()                             when the cluster has recovered
    check(driver.workloads.history, conditions)

Clients never retry. A request that was sent and got no reply has an unknown outcome.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Self

import hiredis

from tests.kit.nodes import Resp, wait_for
from tests.kit.operations import UNKNOWN_TEXT, Error, Operation, Outcome, Request, Transaction, outcome_of
from tests.kit.workloads import Workloads

TIMEOUT_S = 15.0
REST_AFTER_ERROR_S = 0.05
NOT_SENT = "not sent"
NO_REPLY = "no reply"


class Client:
    """One connection, opened again after it breaks. `level` None is for a bare Redis, which has no levels."""

    def __init__(self, number: int, address: tuple[str, int], level: str | None, unknown_texts: Sequence[str]) -> None:
        self.number = number
        self.address = address
        self._level = level
        self._unknown_texts = unknown_texts
        self._connection: Resp | None = None

    def ask(self, request: Request) -> tuple[Outcome, Any]:
        is_sent = False
        try:
            connection = self._prepared(request)
            is_sent = True
            commands = [*request.commands, (b"EXEC",)] if isinstance(request, Transaction) else [request]
            connection.send_raw(b"".join(map(hiredis.pack_command, commands)))
            reply = _plain([connection.reply() for _ in commands][-1])
        except OSError as error:
            self.close()
            if is_sent:
                return Outcome.UNKNOWN, Error(f"{NO_REPLY}: {error}")
            return Outcome.REFUSED, Error(f"{NOT_SENT}: {error}")
        return outcome_of(request, reply, self._unknown_texts), reply

    def _prepared(self, request: Request) -> Resp:
        """MULTI is confirmed first. If it failed unnoticed, the commands behind it would run one by one."""
        setup: list[tuple[str, ...]] = [("MULTI",)] if isinstance(request, Transaction) else []
        if self._connection is None:
            self._connection = Resp(*self.address, timeout_s=TIMEOUT_S)
            setup[:0] = [("dyno_config:conn_consistency", self._level)] if self._level else []
        for words in setup:
            if (reply := self._connection.call(*words)) != b"OK":
                raise ConnectionError(f"{words[0]} was answered with {reply}")
        return self._connection

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None


def _plain(reply: Any) -> Any:
    if isinstance(reply, list):
        return [_plain(part) for part in reply]
    return Error(str(reply)) if isinstance(reply, hiredis.ReplyError) else reply


class Driver:
    """The clients run while the `with` block does. `rest_s` is the mean time between a reply and the next request."""

    def __init__(
        self,
        workloads: Workloads,
        addresses: Sequence[tuple[str, int]],
        level: str | None,
        *,
        clients_per_node: int = 2,
        rest_s: float = 0.005,
        unknown_texts: Sequence[str] = (UNKNOWN_TEXT,),
        client: Callable[..., Any] = Client,
    ) -> None:
        self.workloads = workloads
        self._level = level or "DC_QUORUM"
        self._rest_s = rest_s
        everywhere = [*addresses] * clients_per_node
        self._clients = [client(number, address, level, unknown_texts) for number, address in enumerate(everywhere)]
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(len(self._clients))
        self._running: list[Future[None]] = []
        self._began_s = time.monotonic()
        self._offset_s = time.time() - self._began_s
        self._stepped_s = 0.0

    def now_s(self) -> float:
        """Keys expire by the wall clock, which steps forwards when a suspended machine resumes. So does this time."""
        wall_s, monotonic_s = time.time(), time.monotonic()
        self._stepped_s = max(self._stepped_s, wall_s - monotonic_s - self._offset_s)
        return monotonic_s - self._began_s + self._stepped_s

    def __enter__(self) -> Self:
        self._running = [self._pool.submit(self._run, client) for client in self._clients]
        return self

    def __exit__(self, *exc: object) -> None:
        self._stop.set()
        self._pool.shutdown()
        for running in self._running:
            running.result()

    def _run(self, client: Client) -> None:
        rng = random.Random(client.number)
        try:
            while not self._stop.is_set():
                with self._lock:
                    request = self.workloads.next_request(client.number)
                is_answered = self._perform(client, request)
                self._stop.wait(rng.uniform(0, 2 * self._rest_s) if is_answered else REST_AFTER_ERROR_S)
        finally:
            client.close()

    def _perform(self, client: Client, request: Request) -> bool:
        start_s = self.now_s()
        outcome, reply = client.ask(request)
        op = Operation(client.number, client.address[0], request, self._level, start_s, self.now_s(), outcome, reply)
        with self._lock:
            self.workloads.record(op)
        return outcome is Outcome.REPLY

    def read_all(self, timeout_s: float = 30.0) -> None:
        """Reads every key through the clients in turn. AssertionError if a key stays unreadable."""
        try:
            for number, words in enumerate(self.workloads.final_reads()):
                client = self._clients[number % len(self._clients)]
                what = f"a reply to {words} at {client.address[0]}"
                wait_for(lambda client=client, words=words: self._perform(client, words), timeout_s, what, poll_s=0.2)
        finally:
            for client in self._clients:
                client.close()
