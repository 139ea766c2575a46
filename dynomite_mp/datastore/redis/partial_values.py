"""Reads single fields of a hash and a key's deadline for a partial reload; see replication.log.partial_reloads."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.elements import parsed
from dynomite_mp.datastore.redis.field_deadlines import fields_in
from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.pieces import RESTORE_JOINED
from dynomite_mp.datastore.redis.steps import about_each, split_name
from dynomite_mp.datastore.redis.transactions import Transactions
from dynomite_mp.protocol.log.entries import COMMAND, DATABASE, DEADLINE, EXPECT, EXPECTED, KEYS, MODIFY, Write
from dynomite_mp.protocol.redis.field_expiry import field_count, field_names
from dynomite_mp.protocol.redis.plain_values import listpack_elements
from dynomite_mp.protocol.redis.replies import elements_of, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

MISSING: Final = -2
CHECK: Final = b"hpexpiretime"
FIELDS_OF: Final[dict[bytes, Callable[[Sequence[bytes]], Sequence[bytes]]]] = {
    **dict.fromkeys((b"hset", b"hmset", b"hincrby", b"hincrbyfloat"), lambda words: words[2::2]),
    **dict.fromkeys((b"hdel", b"hmget"), lambda words: words[2:]),
    **dict.fromkeys((b"hsetex", b"hgetex", b"hgetdel", b"hpersist", b"hexpireat", b"hpexpireat", CHECK), fields_in),
}
KEEP_THE_VALUE: Final = frozenset({b"exists", b"pexpiretime", b"pexpireat", b"expireat", b"persist"})
DEADLINE_AT: Final = {b"restore": 2, b"pexpireat": 2, b"set": 4, b"eval": 4}  # in the last command of a value


def differing_fields(
    writes: Iterable[Write], replies: Iterable[bytes], keys: Collection[bytes]
) -> dict[bytes, set[bytes]]:
    """Return the fields with unexpected replies, for each of these keys of which the writes have spoiled no more."""
    found = {key: set[bytes]() for key in keys}
    for write, reply in zip(writes, replies, strict=True):
        kind, _, names, command, expected, _ = write
        if found.keys().isdisjoint(names):
            continue
        name, differs = name_of(write), expected not in (b"", reply)
        is_local = name in FIELDS_OF or (not differs and (kind == MODIFY or name in KEEP_THE_VALUE))
        if len(names) > 1 or is_error(reply) or not is_local:
            for key in names:
                found.pop(key, None)
        elif differs:
            found[names[0]].update(FIELDS_OF[name](words_in(command)))
    return found


def about_fields(name: bytes, fields: Sequence[bytes]) -> tuple[int, bytes]:
    database, key = split_name(name)
    return database, request(b"HPTTL", key, b"FIELDS", len(fields), *fields)


def times_left(transactions: Transactions, names: Sequence[bytes]) -> Job[dict[bytes, dict[bytes, int]]]:
    """Return the ms that are left to each field with a deadline, for the keys that are hashes."""
    listed = zip(names, (yield from transactions.one_by_one(about_each(b"HKEYS", names), 2)), strict=True)
    hashes = {name: fields for name, reply in listed if not is_error(reply) and (fields := parsed(reply))}
    replies = yield from transactions.one_by_one([about_fields(*one) for one in hashes.items()], 2)
    return {
        name: {field: left for field, left in zip(fields, parsed(reply), strict=True) if left >= 0}
        for (name, fields), reply in zip(hashes.items(), replies, strict=True)
        if not is_error(reply)
    }


def _field_count(value: Sequence[Write]) -> int | None:
    """Return the number of fields of a whole value in either form, or None if it is no hash."""
    if name_of(value[0]) == b"restore":
        return field_count(words_in(value[0][COMMAND])[3], listpack_elements)
    return sum(len(words_in(one[COMMAND])) // 2 - 1 for one in value if name_of(one) == b"hset") or None


def _field_names(value: Sequence[Write]) -> set[bytes]:
    if name_of(value[0]) == b"restore":
        return field_names(words_in(value[0][COMMAND])[3], listpack_elements)
    return {field for one in value if name_of(one) == b"hset" for field in words_in(one[COMMAND])[2::2]}


class PartialValues:
    """See datastore.interface.PartialValues."""

    def __init__(self, transactions: Transactions, keep_applying: Callable[[Iterable[bytes]], None]) -> None:
        self._transactions = transactions
        self.keep_applying = keep_applying

    def read(self, fields: Mapping[bytes, Sequence[bytes]], now_ms: int) -> Job[list[Write]]:
        writes: list[Write] = []
        for name, own in fields.items():
            database, key = split_name(name)
            commands = yield from self._commands(database, key, own, now_ms)
            writes += [(MODIFY, database, (name,), command, b"", 0) for command in commands]
        return writes

    def _commands(self, database: int, key: bytes, fields: Sequence[bytes], now_ms: int) -> Job[list[bytes]]:
        """The deadlines are read last, so they show what has expired during the read."""
        is_relative = self._transactions.is_redis_6
        asked = [request(b"HMGET", key, *fields), request(CHECK, key, b"FIELDS", len(fields), *fields)] * bool(fields)
        asked.append(request(b"PTTL" if is_relative else b"PEXPIRETIME", key))
        replies = yield from self._transactions.one_by_one([(database, one) for one in asked], 2)
        if any(map(is_error, replies)) or (end_ms := int(replies[-1][1:])) == MISSING:
            return []
        commands = []
        values, ends = (parsed(replies[0]), elements_of(replies[1])) if fields else ((), ())
        for field, value, end in zip(fields, values, ends, strict=True):
            if (deadline_ms := int(end[1:])) == MISSING:
                commands.append(request(b"HDEL", key, field))
            else:
                commands.append(request(b"HSET", key, field, value))
                commands += [request(b"HPEXPIREAT", key, deadline_ms, b"FIELDS", 1, field)] * (deadline_ms > 0)
        last = request(b"PERSIST", key) if end_ms < 0 else request(b"PEXPIREAT", key, end_ms + now_ms * is_relative)
        return [*commands, last]

    def expiring(self, hashes: Sequence[bytes]) -> Job[list[Write]]:
        found = yield from times_left(self._transactions, hashes)
        steps = ((name, about_fields(name, list(fields))) for name, fields in found.items() if fields)
        return [(EXPECT, database, (name,), command, b"", 0) for name, (database, command) in steps]

    def expiring_within(self, hashes: Sequence[bytes], least_ms: int, most_ms: int) -> Job[list[bytes]]:
        found = (yield from times_left(self._transactions, hashes)) if hashes else {}
        return [name for name, fields in found.items() if any(least_ms <= left <= most_ms for left in fields.values())]

    def with_more_fields(self, values: Mapping[bytes, Sequence[Write]]) -> Job[list[bytes]]:
        counts = {name: count for name, value in values.items() if (count := _field_count(value))}
        replies = (yield from self._transactions.one_by_one(about_each(b"HLEN", list(counts)), 2)) if counts else []
        own = (0 if is_error(reply) else int(reply[1:]) for reply in replies)
        return [name for (name, sent), count in zip(counts.items(), own, strict=True) if count > sent]

    def missing_from(
        self, values: Mapping[bytes, Sequence[Write]], least_ms: int, most_ms: int
    ) -> Job[dict[bytes, list[bytes]]]:
        hashes = [name for name, value in values.items() if _field_count(value)]
        found = (yield from times_left(self._transactions, hashes)) if hashes else {}
        own = {name: {one for one, left in found[name].items() if least_ms <= left <= most_ms} for name in found}
        missing = {name: fields - _field_names(values[name]) for name, fields in own.items() if fields}
        return {name: sorted(fields) for name, fields in missing.items() if fields}

    def missing(self, checks: Sequence[Write]) -> Job[list[bytes]]:
        replies = yield from self._transactions.one_by_one([(one[DATABASE], one[COMMAND]) for one in checks], 2)
        return [one[KEYS][0] for one, reply in zip(checks, replies, strict=True) if b":%d\r" % MISSING in reply]

    def with_deadline(self, last: Write, deadline_ms: int) -> Write | None:
        words, at = words_in(last[COMMAND]), DEADLINE_AT.get(name_of(last), 0)
        if not 0 < at < len(words) or (words[0] == b"EVAL" and words[1] != RESTORE_JOINED):
            return None
        return *last[:COMMAND], request(*words[:at], deadline_ms, *words[at + 1 :]), last[EXPECTED], last[DEADLINE]
