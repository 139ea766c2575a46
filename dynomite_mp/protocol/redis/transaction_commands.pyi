from collections.abc import Callable, Iterator
from typing import Any

from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.transactions import Done

def words_in(asked: bytes) -> list[bytes]:
    """Return the words of one complete request in array form."""

def packed(commands: list[tuple[Command, list[bytes]]], now_ms: int) -> tuple[list[bytes], list[bytes]] | None:
    """Return the keys and the encoded requests of these commands. Expiries count from `now_ms`, unless that is 0.

    Return None if a command has no key, or needs the dispatcher.
    """

def note_write(done: Done, database: int, asked: bytes, reply: bytes, now_ms: int) -> bool:
    """Record in `done` what a successful command has written. Return False if the command is not in the table."""

def note_calls(done: Done, calls: Iterator[Any], reply_of: Callable[[Any], bytes], now_ms: int) -> None:
    """Record a script's calls. `calls` yields the words of each successful call, then its reply in Lua form."""
def reply_of(value: object) -> bytes: ...
