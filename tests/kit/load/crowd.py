"""Many clients at full speed in a few processes; what each of them does is a generator that asks and gets the answers.

    def client():                                           requests as bytes, and how many answers they have
        answers = yield PING * 50, 50
    def run(number):                                        in each of three forked processes
        return drive([(address, client()) for address in addresses])
    parts = in_processes(3, run)                            what the three have returned

It is not a load at a steady rate (steady) and checks nothing itself: the generators do. Errors of the server are
answers like others. A client whose connection is lost, or that waits too long, is closed and counted in `lost`; the
others go on. With `fail_over` it goes on at one of these addresses, and what was not answered has the error for an
answer.
"""

from __future__ import annotations

import mmap
import multiprocessing
import select
import socket
import time
import traceback
from array import array
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, field
from multiprocessing.connection import Connection, wait
from typing import Any, TypeVar

import hiredis

Address = tuple[str, int]
Client = Generator[tuple[bytes, int], list[Any], None]
T = TypeVar("T")
SILENCE_S = 30.0
READ_BYTES = 256 * 1024
CONNECT_S = 1.0


@dataclass
class Drive:
    """What one process has seen of its clients."""

    waited_s: array[float] = field(default_factory=lambda: array("d"))  # for all answers to what was asked at once
    lost: Counter[str] = field(default_factory=Counter)
    began_s: float = 0.0  # of the monotonic clock, which all processes share
    ended_s: float = 0.0


class Link:
    """The connection of one client, and what it waits for."""

    def __init__(self, address: Address, client: Client, fail_over: Sequence[Address] = ()) -> None:
        self.fail_over = fail_over
        self._connect(address, SILENCE_S)
        self.client = client
        self.answers: list[Any] = []
        self.wanted = 0
        self.asked_s = 0.0

    def _connect(self, address: Address, timeout_s: float) -> None:
        self.sock = socket.create_connection(address, timeout_s)
        self.sock.settimeout(SILENCE_S)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = hiredis.Reader()

    def _is_elsewhere(self, error: OSError) -> bool:
        """Whether it has another connection now, and an answer to everything."""
        self.sock.close()
        for address in self.fail_over:
            try:
                self._connect(address, CONNECT_S)
            except OSError:
                continue
            self.answers += [error] * (self.wanted - len(self.answers))
            return True
        return False

    def go_on(self, drive: Drive) -> bool:
        """Reads what has come, and asks on when that was all; False when the client has ended."""
        try:
            if self.wanted:
                if len(self.answers) < self.wanted:
                    self._read()
                if len(self.answers) < self.wanted:
                    return True
                drive.waited_s.append(time.monotonic() - self.asked_s)
                requests, self.wanted = self.client.send(self.answers)
            else:
                requests, self.wanted = next(self.client)
            self.answers = []
            self.asked_s = time.monotonic()
            self.sock.sendall(requests)
        except StopIteration:
            self.close()
            return False
        except OSError as error:
            drive.lost[f"connection lost: {error}"] += 1
            if self._is_elsewhere(error):
                return self.go_on(drive)
            self.close()
            return False
        return True

    def _read(self) -> None:
        data = self.sock.recv(READ_BYTES)
        if not data:
            raise ConnectionResetError("the server closed the connection")
        reader, answers = self.reader, self.answers
        reader.feed(data)
        while (answer := reader.gets()) is not False:
            answers.append(answer)

    def close(self) -> None:
        self.sock.close()
        self.client.close()


def drive(clients: Iterable[tuple[Address, Client]], fail_over: Sequence[Address] = ()) -> Drive:
    """Runs all clients of this process until the last one has returned."""
    drive = Drive()
    poll = select.epoll()
    links = {link.sock.fileno(): link for link in [Link(address, client, fail_over) for address, client in clients]}
    drive.began_s = looked_s = time.monotonic()
    for number, link in list(links.items()):
        poll.register(number, select.EPOLLIN)
        if not link.go_on(drive):
            del links[number]
    while links:
        for number, _ in poll.poll(1.0):
            link = links[number]
            sock = link.sock
            if not link.go_on(drive):
                del links[number]
            elif link.sock is not sock:
                del links[number]
                links[link.sock.fileno()] = link
                poll.register(link.sock, select.EPOLLIN)
        drive.ended_s = time.monotonic()
        if drive.ended_s - looked_s > 1.0:
            looked_s = drive.ended_s
            for number in [number for number, link in links.items() if looked_s - link.asked_s > SILENCE_S]:
                drive.lost[f"no answer for {SILENCE_S:.0f} s"] += 1
                links.pop(number).close()
    poll.close()
    return drive


class Roll:
    """Which processes have finished something, seen by all of them; made before they are."""

    def __init__(self, processes: int) -> None:
        self._marks = mmap.mmap(-1, processes)
        self._full = b"\1" * processes

    def mark(self, number: int) -> None:
        self._marks[number] = 1

    def is_full(self) -> bool:
        return self._marks[:] == self._full


def in_processes(count: int, run: Callable[[int], T]) -> list[T]:
    """run(0), run(1)... at the same time, each in a fork of this process; raises what one of them has raised."""
    context = multiprocessing.get_context("fork")
    children = []
    found: dict[Connection, T] = {}
    waiting: list[Connection] = []
    try:
        for number in range(count):
            receiver, sender = context.Pipe(duplex=False)
            children.append(context.Process(target=_tell, args=(sender, run, number), daemon=True))
            children[-1].start()
            sender.close()  # before the next fork, so that the end of this child is the end of its pipe
            waiting.append(receiver)
        receivers = list(waiting)
        while waiting:
            for receiver in wait(waiting):
                good, result = receiver.recv()
                if not good:
                    raise RuntimeError(f"a process of clients failed:\n{result}")
                found[receiver] = result
                waiting.remove(receiver)
        return [found[receiver] for receiver in receivers]
    finally:
        for child in children:
            child.terminate()
            child.join()


def _tell(sender: Connection, run: Callable[[int], T], number: int) -> None:
    try:
        result: tuple[bool, object] = True, run(number)
    except Exception:
        result = False, traceback.format_exc()
    sender.send(result)
    sender.close()
