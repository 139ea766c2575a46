"""Runs jobs through all nodes at full speed, and counts whether each came out once.

    clients of node 1, 2, 3 --- LPUSH ---> one key, or twenty ---> RPOP --- clients of node 1, 2, 3
       job 0, 1, 2...                                                  until all pushers have ended and it is empty

A line says which commands that are; what its clients do with them is in queue_lines. Jobs are numbers, so what came
out is counted against what went in, without looking at the datastores. Every answer that is an error is counted by its
text, also one that says that the outcome is unknown: nothing has failed here.
"""

from __future__ import annotations

import itertools
import mmap
import shlex
import time
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import hiredis

from tests.kit.cluster import Cluster, many
from tests.kit.load.crowd import Address, Client, Drive, Roll, drive, in_processes
from tests.kit.nodes import Resp

PROCESSES = 3
DEPTH = 50
ALONE_CLIENTS = 3  # of each kind, of a process at each node, when nothing is pipelined; else one
DRAIN_S = 60.0
KEY, JOB = b"KK", b"JJJJJJJJ"  # stand for numbers of the same length
ID = b"$2\r\nID\r\n"


@dataclass(frozen=True)
class Line:
    """Commands that belong together; `job_of` finds the job in the answer of a pop, None in that of an empty key."""

    name: str
    clients: tuple[Callable[[Work, int], Client], ...]  # called with a number of each client
    push: str
    pop: str = ""
    keys: int = 1
    made: str = ""  # what is asked once, before anything else
    done: str = ""  # what is asked for every job that came out; answers 1
    left: str = "EXISTS {key}"  # answers 0 at every replica in the end
    pushed: int | None = None  # what every push answers, if that is always the same
    job_of: Callable[[Any], bytes | None] = lambda answer: answer
    id_of: Callable[[Any], bytes] = lambda answer: answer
    is_counted: bool = False  # jobs are what came out: every number up to the highest
    depths: tuple[int, ...] = (DEPTH, 1)
    share: int = 1  # how many times fewer jobs it has than others


@dataclass
class Part:
    """What the clients of one process have seen."""

    went_in: array[int] = field(default_factory=lambda: array("I"))
    came_out: array[int] = field(default_factory=lambda: array("I"))
    errors: Counter[str] = field(default_factory=Counter)
    drive: Drive = field(default_factory=Drive)


@dataclass
class Outcome:
    """A line that has run."""

    wanted: int
    jobs: int
    seconds: float
    twice: int
    never: int
    errors: Counter[str]
    waited_s: list[float]  # sorted

    @property
    def is_exact(self) -> bool:
        return self.jobs == self.wanted and not (self.twice or self.never or self.errors)

    def text(self, depth: int) -> str:
        calls = ""
        if depth == 1 and self.waited_s:
            half, most = (1000 * self.waited_s[int(len(self.waited_s) * share)] for share in (0.5, 0.99))
            calls = f"; p50 {half:.2f} ms, p99 {most:.2f} ms"
        all_of_them = "" if self.jobs == self.wanted else f" of {self.wanted}"
        return (
            f"{self.jobs}{all_of_them} jobs in {self.seconds:.1f} s, {self.jobs / self.seconds:.0f}/s{calls}; "
            f"{self.twice} twice, {self.never} never, {self.errors.total()} errors"
        )


class Holders:
    """Which clients hold which lock, in memory that all processes share; made before they are."""

    def __init__(self, keys: int, clients: int) -> None:
        self._clients = clients
        self._marks = mmap.mmap(-1, keys * clients)

    def enter(self, key: int, client: int) -> bool:
        """Whether it is alone. Each marks before it looks, so of two that enter at once one at least sees the other."""
        first = key * self._clients
        self._marks[first + client] = 1
        return self._marks[first : first + self._clients].count(1) == 1

    def leave(self, key: int, client: int) -> None:
        self._marks[key * self._clients + client] = 0


class Work:
    """What the clients of one process share: its jobs, and what they have seen."""

    def __init__(
        self, line: Line, depth: int, prefix: str, jobs: Iterable[int], end_s: float, holders: Holders
    ) -> None:  # fmt: skip
        self.line = line
        self.depth = depth
        self.prefix = prefix
        self.end_s = end_s
        self.holders = holders
        self.part = Part()
        self.pushing = 0
        self.mark_ended: Callable[[], None] = lambda: None  # the pushers of this process
        self.all_ended: Callable[[], bool] = lambda: True  # those of all processes
        self._jobs = iter(jobs)

    def next_jobs(self) -> list[int]:
        """As many as are asked at once; none when there are no more, or no more time."""
        return list(itertools.islice(self._jobs, self.depth)) if time.monotonic() < self.end_s else []

    def words(self, text: str, client: int = 0) -> bytes:
        """A command whose key and job, or id and its size, are still to be filled in, as `%` does."""
        names = {"key": f"{self.prefix}:KK", "job": JOB.decode(), "id": "ID", "client": f"client{client}"}
        command = hiredis.pack_command(tuple(word.format(**names) for word in shlex.split(text)))
        return (
            command.replace(KEY, b"%(key)02d").replace(JOB, b"%(job)08d").replace(ID, b"$%(size)d\r\n%(id)b\r\n")
        )  # fmt: skip

    def complain(self, text: str, answer: object) -> None:
        self.part.errors[f"{text.split()[0]}: {answer}"] += 1


def run_line(
    line: Line,
    depth: int,
    targets: Sequence[Address],
    jobs: int,
    limit_s: float,
    prefix: str,
    *,
    fails_over: bool = False,
) -> Outcome:
    """All jobs, or as many as can be pushed within the time. `fails_over`: a client whose node is lost goes on at
    another one."""
    roll = Roll(PROCESSES)
    places = list(targets) * (ALONE_CLIENTS if depth == 1 else 1)
    holders = Holders(line.keys, PROCESSES * len(places))
    if line.made:
        make_keys(line, targets[0], prefix)
    end_s = time.monotonic() + limit_s

    def run(number: int) -> Part:
        work = Work(line, depth, prefix, range(number, jobs, PROCESSES), end_s, holders)
        work.mark_ended, work.all_ended = lambda: roll.mark(number), roll.is_full
        clients: list[tuple[Address, Client]] = []
        for place, target in enumerate(places, number * len(places)):
            clients.extend((target, client(work, place)) for client in line.clients)
        work.part.drive = drive(clients, targets if fails_over else ())
        work.part.errors.update(work.part.drive.lost)
        return work.part

    return judged(in_processes(PROCESSES, run), jobs, line.is_counted)


def make_keys(line: Line, target: Address, prefix: str) -> None:
    with Resp(*target) as node:
        for key in keys_of(line, prefix):
            answer = node.call(*line.made.format(key=key).split())
            assert not isinstance(answer, Exception), f"{line.made}: {answer}"


def keys_of(line: Line, prefix: str) -> list[str]:
    return [f"{prefix}:{number:02d}" for number in range(line.keys)]


def judged(parts: Sequence[Part], wanted: int, is_counted: bool) -> Outcome:
    came_out = Counter(itertools.chain.from_iterable(part.came_out for part in parts))
    went_in = set(itertools.chain.from_iterable(part.went_in for part in parts))
    if is_counted:
        went_in = set(range(max(came_out, default=-1) + 1))
    return Outcome(
        wanted=wanted,
        jobs=len(went_in),
        seconds=max(part.drive.ended_s for part in parts) - min(part.drive.began_s for part in parts),
        twice=came_out.total() - len(came_out),
        never=len(went_in - came_out.keys()),
        errors=sum((part.errors for part in parts), Counter()),
        waited_s=sorted(itertools.chain.from_iterable(part.drive.waited_s for part in parts)),
    )


def replica_problems(cluster: Cluster, line: Line, prefix: str) -> list[str]:
    """Every key that differs between replicas, and every replica on which something is left of the jobs."""
    problems = cluster.replica_problems(prefix.encode())
    for key in keys_of(line, prefix) if line.left else []:
        command = tuple(word.encode() for word in line.left.format(key=key).split())
        for node in cluster.owners(key.encode()):
            with node.store() as store:
                answer = many(store, [command])[0]
            if (answer[0] if isinstance(answer, list) else answer) != 0:
                problems.append(f"{line.left.format(key=key)} answers {answer} at {node.host}")
    return problems
