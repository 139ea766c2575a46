"""The building blocks of queries to a Redis datastore, including access to databases other than 0."""

import itertools
import re
from collections.abc import Sequence
from typing import Any, Final

import hiredis

from dynomite_mp.datastore.question import (
    DatastoreLoading,
    DatastoreUnreachable,
    Question,
    Refused,
    Requests,
)
from dynomite_mp.protocol.redis.databases import NAME_MARK, anchor, named, unaddressed
from dynomite_mp.protocol.redis.requests import request

MARK: Final = b"dynomite-mp: keys on their way"
"""This key marks a staging database, so that it is not mistaken for a user's if the full sync was killed."""
DATABASE: Final = re.compile(rb"^db(\d+):keys=(\d+)", re.MULTILINE)

Words = Sequence[bytes | str | int]
Asked = Question[list[Any]]


def ask_all(commands: Sequence[Words]) -> Asked:
    """Send the commands as one pipeline and return their replies, with errors as values."""
    if not commands:
        return []
    return (yield Requests([request(*words) for words in commands], len(commands)))


def ask_one(*words: bytes | str | int) -> Question[Any]:
    """Send one command and return its reply. Raise DatastoreUnreachable if it is refused."""
    (reply,) = yield from ask_all([words])
    if isinstance(reply, hiredis.ReplyError):
        problem = DatastoreLoading if str(reply).startswith("LOADING") else DatastoreUnreachable
        raise problem(f"{words[0]!r}: {reply}")
    return reply


def told_of(replies: Sequence[Any]) -> Any:
    """Return the first reply to a command with a client's arguments. Raise Refused if it is an error."""
    if isinstance(replies[0], hiredis.ReplyError):
        raise Refused(str(replies[0]))
    return replies[0]


def ask_info(section: str) -> Question[dict[bytes, bytes]]:
    text: bytes = yield from ask_one("INFO", section)
    return {name: value for name, _, value in (line.partition(b":") for line in text.split(b"\r\n"))}


def ask_at(place: int, commands: bytes, count: int) -> Asked:
    """Run commands in another database. The result begins and ends with the replies to the two SELECTs."""
    return (yield Requests((request("SELECT", place), commands, request("SELECT", 0)), count + 2))


def within(database: int, *words: bytes | str | int) -> Words:
    """Address a command without keys to one database."""
    return ("DYNO:IN", anchor(database), *words) if database else words


def other_sizes(databases: int) -> Question[dict[int, int]]:
    """Return the key counts of the served, non-empty databases from 1 on, without staging databases."""
    text = (yield from ask_one("INFO", "keyspace")) if databases > 1 else b""
    sizes = {int(number): int(keys) for number, keys in DATABASE.findall(text) if 0 < int(number) < databases}
    marks = yield from ask_all([("EXISTS", named(number, MARK)) for number in sizes])
    return {number: size for (number, size), mark in zip(sizes.items(), marks, strict=True) if mark != 1}


def directly(asked: Requests) -> Asked:
    """Run requests with prefixed keys on a direct connection to the datastore, selecting each database as needed."""
    if asked.replies != len(asked.payloads) or NAME_MARK not in b"".join(asked.payloads):
        return (yield asked)
    replies: list[Any] = []
    for database, run in itertools.groupby(map(unaddressed, asked.payloads), lambda one: one[0]):
        payloads = [payload for _, payload in run]
        selected, *found, back = yield from ask_at(database, b"".join(payloads), len(payloads))
        if selected != b"OK" or back != b"OK":
            raise DatastoreUnreachable(f"database {database} cannot be selected: {selected}, {back}")
        replies += found
    return replies
