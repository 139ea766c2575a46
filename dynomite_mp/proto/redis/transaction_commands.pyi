from collections.abc import Callable, Iterator
from typing import Any

from dynomite_mp.proto.redis.commands import Command
from dynomite_mp.proto.redis.transactions import Done

def words_in(asked: bytes) -> list[bytes]:
    """Of one whole request in array form."""

def packed(commands: list[tuple[Command, list[bytes]]], now_ms: int) -> tuple[list[bytes], list[bytes]] | None:
    """Their keys, and their requests, in which expiries count from `now_ms` unless that is 0. None: one of them has no
    key, or is the desk's."""

def note_write(done: Done, database: int, asked: bytes, reply: bytes, now_ms: int) -> bool:
    """Of a command that has succeeded, whatever it has written; False: it is not in the table."""

def note_calls(done: Done, calls: Iterator[Any], reply_of: Callable[[Any], bytes], now_ms: int) -> None:
    """Of a script: the words of each call that has succeeded, and then its reply as Lua has it."""
