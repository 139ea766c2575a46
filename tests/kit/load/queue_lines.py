"""The lines that queue_parts runs: queues of every kind, locks, and ids.

    Line("list", (pusher, popper), "LPUSH {key} {job}", "RPOP {key}")

Each client is a generator that asks its node and gets the answers; those of one process share its jobs.
"""

from __future__ import annotations

import dataclasses
import itertools
import time
from typing import Any

from tests.kit.load.crowd import Client
from tests.kit.load.queue_parts import DRAIN_S, Line, Work

MANY_KEYS = 20
PING = b"*1\r\n$4\r\nPING\r\n"
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"


def pusher(work: Work, _: int) -> Client:
    line, part = work.line, work.part
    command = work.words(line.push)
    work.pushing += 1
    try:
        while batch := work.next_jobs():
            answers = yield b"".join([command % {b"key": job % line.keys, b"job": job} for job in batch]), len(batch)
            for job, answer in zip(batch, answers, strict=True):
                if isinstance(answer, Exception) or line.pushed not in (None, answer):
                    work.complain(line.push, answer)
                else:
                    part.went_in.append(job)
    finally:
        work.pushing -= 1
        if not work.pushing:
            work.mark_ended()


def popper(work: Work, client: int) -> Client:
    """Goes from key to key, until every one was empty after the last push, one after another."""
    line, part = work.line, work.part
    command = work.words(line.pop, client)
    turns = itertools.cycle(range(line.keys))
    empty = 0
    while empty < line.keys and time.monotonic() < work.end_s + DRAIN_S:
        had_ended = work.all_ended()
        keys = list(itertools.islice(turns, work.depth))
        taken = []
        answers = yield b"".join([command % {b"key": key} for key in keys]), len(keys)
        for key, answer in zip(keys, answers, strict=True):
            if isinstance(answer, Exception):
                work.complain(line.pop, answer)
            elif (job := line.job_of(answer)) is None:
                empty += 1
            else:
                part.came_out.append(int(job))
                taken.append((key, line.id_of(answer)))
                empty = 0
        if line.done and taken:
            yield from finish(work, taken)
        empty *= had_ended


def finish(work: Work, taken: list[tuple[int, bytes]]) -> Client:
    """Says of every job that it is done."""
    command = work.words(work.line.done)
    requests = [command % {b"key": key, b"size": len(name), b"id": name} for key, name in taken]
    for answer in (yield b"".join(requests), len(requests)):
        if answer != 1:
            work.complain(work.line.done, answer)


def counter(work: Work, _: int) -> Client:
    """The numbers that it is given, from 0, are the jobs that came out."""
    command = work.words(work.line.push) % {b"key": 0}
    while batch := work.next_jobs():
        for answer in (yield command * len(batch), len(batch)):
            if isinstance(answer, Exception):
                work.complain(work.line.push, answer)
            else:
                work.part.came_out.append(answer - 1)


def locker(work: Work, client: int) -> Client:
    """Does every job under a lock: a question to its node."""
    line, part, holders = work.line, work.part, work.holders
    take, release = work.words(line.push, client), work.words(line.done, client)
    while batch := work.next_jobs():
        (job,) = batch
        names = {b"key": job % line.keys, b"job": job}
        (answer,) = yield take % names, 1
        while answer is None and time.monotonic() < work.end_s:
            (answer,) = yield take % names, 1
        if answer is None or isinstance(answer, Exception):
            work.complain(line.push, answer)
            continue
        part.went_in.append(job)
        if not holders.enter(job % line.keys, client):
            work.complain(line.push, "two clients hold the lock")
        yield PING, 1
        holders.leave(job % line.keys, client)
        (answer,) = yield release % names, 1
        if answer == 1:
            part.came_out.append(job)
        else:
            work.complain(line.done, answer)


def entry_of(answer: Any) -> Any:
    """The only entry in the answer of XREADGROUP: its id, and the name and value of its one field."""
    return answer[0][1][0]


QUEUE = (pusher, popper)
ONE_KEY = (
    Line("list", QUEUE, "LPUSH {key} {job}", "RPOP {key}"),
    Line("set", QUEUE, "SADD {key} {job}", "SPOP {key}", pushed=1),
    Line(
        "zset", QUEUE, "ZADD {key} {job} {job}", "ZPOPMIN {key}", pushed=1,
        job_of=lambda answer: answer[0] if answer else None,
    ),
    Line(
        "stream", QUEUE, "XADD {key} * job {job}", "XREADGROUP GROUP workers {client} COUNT 1 STREAMS {key} >",
        made="XGROUP CREATE {key} workers 0 MKSTREAM", done="XACK {key} workers {id}", left="XPENDING {key} workers",
        job_of=lambda answer: entry_of(answer)[1][1] if answer else None, id_of=lambda answer: entry_of(answer)[0],
    ),
    Line(
        "work", QUEUE, "LPUSH {key} {job}", "RPOPLPUSH {key} {key}:taken", done="LREM {key}:taken -1 {id}",
        left="EXISTS {key} {key}:taken",
    ),
    Line(
        "lock", (locker,), "SET {key} {client}-{job} NX PX 30000", depths=(1,), share=100,
        done=f'EVAL "{RELEASE}" 1 {{key}} {{client}}-{{job}}',
    ),
)  # fmt: skip
IDS = Line("id", (counter,), "INCR {key}", left="", is_counted=True)
LINES = (
    *itertools.chain.from_iterable(
        (line, dataclasses.replace(line, name=f"{line.name}s", keys=MANY_KEYS)) for line in ONE_KEY
    ),
    IDS,
)
