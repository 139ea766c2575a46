"""Follows a value through RENAME and COPY."""

from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.protocol.log.entries import COMMAND, KEYS, RELOAD, Write
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in


def copies_key(write: Write) -> bool:
    if len(write[KEYS]) != 2 or not write[COMMAND]:
        return False
    return words_in(write[COMMAND])[0].lower() in (b"rename", b"renamenx", b"copy")


def for_key(write: Write, key: bytes) -> Write:
    kind, database, keys, command, expected, deadline = write
    if not command:
        return kind, database, (key,), command, expected, deadline
    name, first, *rest = words_in(command)
    if first != split_name(keys[0])[1]:
        return RELOAD, database, (key,), b"", b"", 0
    return kind, database, (key,), request(name, split_name(key)[1], *rest), expected, deadline
