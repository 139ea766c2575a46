"""Builds the writes that carry a key's whole value."""

from collections.abc import Sequence

from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.protocol.log.entries import MODIFY, OVERWRITE, Write
from dynomite_mp.protocol.redis.plain_values import plain_value
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in


def value_writes(database: int, name: bytes, commands: Sequence[bytes], deadline: int) -> list[Write]:
    first: Write = OVERWRITE, database, (name,), commands[0], b"", deadline
    return [first, *((MODIFY, database, (name,), command, b"", 0) for command in commands[1:])]


def length_check(name: bytes, size_bytes: int) -> Write:
    return MODIFY, 0, (name,), request(b"STRLEN", name), b":%d\r\n" % size_bytes, 0


def expiring(name: bytes, value: bytes, deadline: int) -> Write:
    if deadline < 0:  # it has expired since it was read
        return OVERWRITE, 0, (name,), request(b"UNLINK", name), b"", 0
    return OVERWRITE, 0, (name,), request(b"SET", name, value, b"PXAT", deadline), b"", deadline


def failing(why: bytes) -> bytes:
    """Return a command that fails, in place of a value that cannot be sent. The replica that gets it reports the key
    and asks again later, and the leader goes on serving."""
    return request(b"EVAL", b"return redis.error_reply(ARGV[1])", 0, why)


def for_any_version(write: Write, largest_bytes: int) -> Write | None:
    """See Datastore.for_any_version. `largest_bytes`: the limit of RESTORE."""
    kind, database, keys, command, expected, deadline = write
    if name_of(write) != b"restore":
        return write if name_of(write) == b"unlink" else None
    name, key, end, dump, *options = words_in(command)
    plain = plain_value(dump, keeps_counters=True) if largest_bytes else None
    if plain is None or len(plain) > largest_bytes:
        return None
    return kind, database, keys, request(name, key, end, plain, *options), expected, deadline
