"""Clients that put pairs of write commands on a cluster as fast as it takes them.

    Course.of(pairs, seconds, turns, seed)   which pairs are written to when: a few dozen at once, then the next ones
    run_clients(course, addresses, dumps)    several connections to every node, in a few processes; what was answered

At any moment all clients write to the same pairs, so that each key is written through several nodes within the same
milliseconds. In each turn the pairs come in another order and have new keys: what a race has left stays there.
"""

from __future__ import annotations

import multiprocessing
import random
import select
import socket
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import hiredis

from dynomite_mp.errors import wire_error_of_c_text
from tests.kit.load.write_pairs import Pair, Request, RequestMaker

BATCH = 16
AT_ONCE = 24  # pairs
VARIANTS = 12, 60  # least and most requests made of each pair, which are sent again and again
VARIANTS_PER_S = 400  # of a slice: making them takes a tenth of it at most
CONNECTIONS = 4  # to each node
LATEST = 1.5  # times the length of a course: then what is left of it is left out
PROCESSES = 2
PATIENCE_S = 15.0
Address = tuple[str, int]


@dataclass(frozen=True)
class Course:
    """Which pairs are written to when: slices of equal length."""

    slices: Sequence[tuple[int, Sequence[Pair]]]  # the turn, and its pairs
    slice_s: float

    @classmethod
    def of(cls, pairs: Sequence[Pair], seconds: float, turns: int, seed: int) -> Course:
        slices = []
        for turn in range(turns):
            order = random.Random(seed * 1000 + turn).sample(pairs, len(pairs))
            slices += [(turn, order[place : place + AT_ONCE]) for place in range(0, len(order), AT_ONCE)]
        return cls(slices, seconds / len(slices))

    def place(self, elapsed_s: float, furthest: int) -> int:
        """Where a client is that can go no further than this: late rather than leaving a slice out, within reason."""
        due = int(elapsed_s / self.slice_s)
        return due if elapsed_s > self.longest_s else min(due, furthest)

    @property
    def longest_s(self) -> float:
        """When nothing more is sent, whatever is left."""
        return LATEST * len(self.slices) * self.slice_s


@dataclass
class Answers:
    """What came back."""

    sent: int = 0
    ended: float = 0.0  # time.monotonic() of the last answer
    longest: tuple[float, str, str] = (0.0, "", "")  # seconds without an answer; pair and command that it came for
    by_label: Counter[str] = field(default_factory=Counter)  # requests
    by_pair: Counter[str] = field(default_factory=Counter)
    refused: Counter[tuple[str, str]] = field(default_factory=Counter)  # by the datastore: command and text
    failed: Counter[tuple[str, str, str]] = field(default_factory=Counter)  # by a node: pair, command and text

    def add(self, other: Answers) -> None:
        self.sent += other.sent
        self.ended = max(self.ended, other.ended)
        self.longest = max(self.longest, other.longest)
        for mine, theirs in (
            (self.by_label, other.by_label), (self.by_pair, other.by_pair),
            (self.refused, other.refused), (self.failed, other.failed),
        ):  # fmt: skip
            mine.update(theirs)  # type: ignore[arg-type]


def is_of_node(text: str) -> bool:
    """Whether an error is the node's own, not the datastore's."""
    return text.startswith("ERR dynomite-mp:") or wire_error_of_c_text(b"-" + text.encode()) is not None


class Connection:
    """One pipelining client: a batch is sent when the one before is answered."""

    def __init__(self, address: Address) -> None:
        self.sock = socket.create_connection(address, timeout=PATIENCE_S)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = hiredis.Reader()
        self.batch: list[Request] = []
        self.place = 0
        self.since = 0.0  # time.monotonic() of the last answer, or of the batch

    def send(self, batch: list[Request]) -> None:
        self.batch, self.place, self.since = batch, 0, time.monotonic()
        self.sock.sendall(b"".join([request.data for request in batch]))

    def receive(self, answers: Answers) -> bool:
        """Take what has come; whether the batch is answered."""
        data = self.sock.recv(65536)
        if not data:
            left = self.batch[self.place]
            answers.failed[left.pair, left.label, "the connection was closed"] += 1
            raise ConnectionResetError
        self.reader.feed(data)
        now, first = time.monotonic(), self.batch[self.place]
        answers.longest = max(answers.longest, (now - self.since, first.pair, first.label))
        self.since = now
        while (reply := self.reader.gets()) is not False:
            if type(reply) is hiredis.ReplyError:
                note_error(answers, self.batch[self.place], str(reply))
            self.place += 1
        return self.place == len(self.batch)


def note_error(answers: Answers, request: Request, text: str) -> None:
    if is_of_node(text):
        answers.failed[request.pair, request.label, text] += 1
    else:
        answers.refused[request.label, text[:80]] += 1


def note_unanswered(answers: Answers, connections: Sequence[Connection]) -> None:
    for connection in connections:
        left = connection.batch[connection.place]
        answers.failed[left.pair, left.label, f"no answer {PATIENCE_S:g} s after the load"] += 1


def one_process(
    number: int, course: Course, addresses: Sequence[Address], dumps: Mapping[str, bytes], start_at: float
) -> Answers:
    """A part of the connections, until the course is over and all is answered."""
    rng = random.Random(number)
    variants = min(max(int(course.slice_s * VARIANTS_PER_S), VARIANTS[0]), VARIANTS[1])
    answers = Answers()
    poll = select.epoll()
    open_: dict[int, Connection] = {}
    for address in addresses:
        connection = Connection(address)
        open_[connection.sock.fileno()] = connection
        poll.register(connection.sock, select.EPOLLIN)
    time.sleep(max(0.0, start_at - time.monotonic()))
    idle, current, pool = list(open_), -1, list[Request]()
    while open_:
        now = course.place(time.monotonic() - start_at, current + bool(idle))
        if now >= len(course.slices) and len(idle) == len(open_):
            break
        if current < now < len(course.slices):
            current = now
            turn, pairs = course.slices[now]
            maker = RequestMaker(number * 1_000_003 + now, dumps)
            pool = [request for pair in pairs for request in maker.requests(pair, turn, variants)]
        if now < len(course.slices):
            for fd in idle:
                batch = rng.choices(pool, k=BATCH)
                open_[fd].send(batch)
                answers.sent += BATCH
                answers.by_label.update([request.label for request in batch])
                answers.by_pair.update([request.pair for request in batch])
            idle.clear()
        if time.monotonic() > start_at + course.longest_s + PATIENCE_S:
            note_unanswered(answers, [open_[fd] for fd in open_.keys() - idle])
            break
        for fd, _ in poll.poll(1.0):
            try:
                if open_[fd].receive(answers):
                    idle.append(fd)
            except OSError:
                open_.pop(fd).sock.close()
    answers.ended = time.monotonic()
    for connection in open_.values():
        connection.sock.close()
    return answers


def run_clients(course: Course, addresses: Sequence[Address], dumps: Mapping[str, bytes]) -> Answers:
    """Put the whole course on the nodes."""
    clients = [address for address in addresses for _ in range(CONNECTIONS)]
    run = partial(_numbered, course=course, clients=clients, dumps=dumps, start_at=time.monotonic() + 0.5)
    total = Answers()
    with multiprocessing.get_context("fork").Pool(PROCESSES) as pool:
        for answers in pool.imap_unordered(run, range(PROCESSES)):
            total.add(answers)
    return total


def _numbered(
    number: int, course: Course, clients: Sequence[Address], dumps: Mapping[str, bytes], start_at: float
) -> Answers:
    return one_process(number, course, clients[number::PROCESSES], dumps, start_at)
