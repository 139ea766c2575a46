"""Follows a late SET's value through the commands that involve other keys."""

from collections.abc import Collection

from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.swaps import in_others, swapped_by
from dynomite_mp.protocol.log.entries import KEYS, KIND, MODIFY, RELOAD, Write
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in


def copies_key(write: Write) -> bool:
    return len(write[KEYS]) == 2 and name_of(write) in (b"rename", b"renamenx", b"copy", b"move")


def leaves_shard(write: Write) -> bool:
    return write[KIND] == MODIFY and name_of(write) == b"unlink"  # see transactions.MOVED_AWAY


def updates_in_place(write: Write) -> bool:
    keys = write[KEYS]
    name = name_of(write) if len(keys) > 1 else b""
    return name == b"pfmerge" or (name == b"bitop" and keys[0] in keys[1:])


def linked_keys(write: Write, keys: Collection[bytes]) -> list[tuple[bytes, bytes]]:
    if not write[KEYS]:
        databases = swapped_by(write)
        return [(key, other) for key in keys for other in in_others([key], databases)] if databases else []
    first, *others = write[KEYS]
    is_linked = first in keys and (copies_key(write) or updates_in_place(write))
    return [(first, other) for other in others] if is_linked else []


def for_key(write: Write, key: bytes) -> Write:
    kind, was_in, keys, command, expected, deadline = write
    database, bare = split_name(key)
    if not command:
        return kind, database, (key,), command, expected, deadline
    words = words_in(command)
    if len(keys) > 1 and database == was_in:  # an update in place, which ends with its keys
        keys = tuple(key if one == keys[0] else one for one in keys)
        return kind, database, keys, request(*words[: -len(keys)], *(split_name(one)[1] for one in keys)), b"", 0
    if len(keys) > 1 or words[1] != split_name(keys[0])[1]:
        return RELOAD, database, (key,), b"", b"", 0
    return kind, database, (key,), request(words[0], bare, *words[2:]), expected, deadline
