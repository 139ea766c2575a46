"""The commands of a simulated datastore: what Redis does with one key, as far as nodes and the load ask for it.

Values are bytes, lists, dicts (hashes), frozensets, Scores and Streams; a value's DUMP is its repr. It knows no
connection and no time but the one it is given. A command that is not here is an error that the run complains about.
"""

import ast
import copy
from collections import UserDict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgpack

from dynomite_mp.protocol.redis import field_expiry
from dynomite_mp.protocol.redis.script_notes import noting

Words = Sequence[bytes]
Value = Any
OK = b"+OK\r\n"
NIL = {2: b"$-1\r\n", 3: b"_\r\n"}
WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
DIGITS_MOST = 18
SET_OPTIONS = (b"NX", b"XX", b"PX", b"PXAT", b"KEEPTTL")
EACH_ARGUMENT = b"for _, call in ipairs(ARGV) do redis.call(call:match('(%S+) (%S+) (%S+)')) end return 1"
"""A script: each argument is a command of three words whose reply is a number."""
"""Of a number that commands add to."""
COMMANDS: dict[bytes, Callable[..., bytes]] = {}


class Unsupported(Exception):
    """Nobody has taught the simulated datastore this."""


class Scores(UserDict[bytes, int]):
    """A sorted set whose scores are whole numbers."""


class Stream(NamedTuple):
    last_id: tuple[int, int] = (0, 0)
    entries: tuple[tuple[tuple[int, int], tuple[bytes, ...]], ...] = ()


class Expiring(bytes):
    """The value of a hash field with a deadline."""

    deadline_ms = 0

    def __repr__(self) -> str:
        return repr((bytes(self), self.deadline_ms))


def until(value: bytes, deadline_ms: int) -> bytes:
    if not deadline_ms:
        return bytes(value)
    new = Expiring(value)
    new.deadline_ms = deadline_ms
    return new


def deadline_of(value: bytes | None) -> int:
    return getattr(value, "deadline_ms", 0)


class Keys:
    """What a datastore holds."""

    has_field_deadlines = False  # as from Redis 7.4; see field_commands.py

    def __init__(self) -> None:
        self.values: dict[bytes, Value] = {}
        self.expiries: dict[bytes, int] = {}
        self.now_ms = 0
        self.protocol = 2
        self.writes = 0

    def get(self, key: bytes, kind: type[Any] | None = None) -> Value:
        if self.expiries.get(key, self.now_ms + 1) <= self.now_ms:
            self.delete(key)
        value = self.values.get(key)
        if self.has_field_deadlines and isinstance(value, dict):
            self.set(key, {field: one for field, one in value.items() if not 0 < deadline_of(one) <= self.now_ms})
            value = self.values.get(key)
        if kind is not None and value is not None and not isinstance(value, kind):
            raise TypeError
        return value

    def set(self, key: bytes, value: Value) -> None:
        """Anything empty is no key."""
        self.writes += 1
        if value or isinstance(value, bytes):
            self.values[key] = value
        else:
            self.delete(key)

    def delete(self, key: bytes) -> bool:
        self.expiries.pop(key, None)
        return self.values.pop(key, None) is not None

    def execute(self, words: Words, now_ms: int, protocol: int) -> bytes:
        self.now_ms, self.protocol = now_ms, protocol
        command = COMMANDS.get(words[0].upper())
        if command is None:
            raise Unsupported(words[0].decode())
        try:
            return command(self, *words[1:])
        except TypeError as problem:
            if problem.args:  # not raised by `get`: wrong arguments, so a defect here or there
                raise Unsupported(f"{words!r}: {problem}") from problem
            return WRONG_TYPE


def bulk(value: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(value), value)


def number(value: int) -> bytes:
    return b":%d\r\n" % value


def array(items: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(items) + b"".join(map(bulk, items))


def command(name: str) -> Callable[[Callable[..., bytes]], Callable[..., bytes]]:
    def add(function: Callable[..., bytes]) -> Callable[..., bytes]:
        COMMANDS[name.encode()] = function
        return function

    return add


@command("GET")
def _get(keys: Keys, key: bytes) -> bytes:
    value = keys.get(key, bytes)
    return NIL[keys.protocol] if value is None else bulk(value)


@command("MGET")
def _mget(keys: Keys, *names: bytes) -> bytes:
    values = (bulk(value) if isinstance(value, bytes) else NIL[keys.protocol] for value in map(keys.get, names))
    return b"*%d\r\n" % len(names) + b"".join(values)


@command("SET")
def _set(keys: Keys, key: bytes, value: bytes, *options: bytes) -> bytes:
    names = [option.upper() for option in options]
    if (b"NX" in names and keys.get(key) is not None) or (b"XX" in names and keys.get(key) is None):
        return NIL[keys.protocol]
    unknown = [name for name in names if name not in SET_OPTIONS and not name.isdigit()]
    if unknown:
        raise Unsupported(f"SET {unknown}")
    if b"KEEPTTL" not in names or keys.get(key) is None:
        keys.expiries.pop(key, None)
    if b"PXAT" in names:
        keys.expiries[key] = int(options[names.index(b"PXAT") + 1])
    if b"PX" in names:
        keys.expiries[key] = keys.now_ms + int(options[names.index(b"PX") + 1])
    keys.set(key, value)
    return OK


@command("GETSET")
def _getset(keys: Keys, key: bytes, value: bytes) -> bytes:
    before = _get(keys, key)
    _set(keys, key, value)
    return before


@command("MSET")
def _mset(keys: Keys, *pairs: bytes) -> bytes:
    for key, value in zip(pairs[::2], pairs[1::2], strict=True):
        _set(keys, key, value)
    return OK


@command("MSETNX")
def _msetnx(keys: Keys, *pairs: bytes) -> bytes:
    is_free = all(keys.get(key) is None for key in pairs[::2])
    return number(is_free and _mset(keys, *pairs) == OK)


@command("COPY")
def _copy(keys: Keys, source: bytes, target: bytes, option: bytes = b"") -> bytes:
    value, deadline = keys.get(source), keys.expiries.get(source)
    if value is None or (keys.get(target) is not None and option.upper() != b"REPLACE"):
        return number(0)
    keys.delete(target)
    keys.set(target, copy.copy(value))
    keys.expiries |= {target: deadline} if deadline else {}
    return number(1)


@command("RENAME")
def _rename(keys: Keys, source: bytes, target: bytes) -> bytes:
    if _copy(keys, source, target, b"REPLACE") == number(0):
        return b"-ERR no such key\r\n"
    if source != target:
        keys.delete(source)
    return OK


@command("SUNIONSTORE")
def _sunionstore(keys: Keys, target: bytes, *sources: bytes) -> bytes:
    union = frozenset().union(*(keys.get(source, frozenset) or () for source in sources))
    keys.delete(target)
    keys.set(target, union)
    return number(len(union))


@command("DEL")
def _del(keys: Keys, *names: bytes) -> bytes:
    keys.writes += 1
    return number(sum(keys.get(name) is not None and keys.delete(name) for name in names))


COMMANDS[b"UNLINK"] = _del


@command("EXISTS")
def _exists(keys: Keys, *names: bytes) -> bytes:
    return number(sum(keys.get(name) is not None for name in names))


@command("INCRBY")
def _incrby(keys: Keys, key: bytes, step: bytes) -> bytes:
    text = keys.get(key, bytes) or b"0"
    if not text.lstrip(b"-").isdigit() or len(text) > DIGITS_MOST:
        return b"-ERR value is not an integer or out of range\r\n"
    value = int(text) + int(step)
    keys.set(key, b"%d" % value)
    return number(value)


@command("INCR")
def _incr(keys: Keys, key: bytes) -> bytes:
    return _incrby(keys, key, b"1")


@command("APPEND")
def _append(keys: Keys, key: bytes, more: bytes) -> bytes:
    value = (keys.get(key, bytes) or b"") + more
    keys.set(key, value)
    return number(len(value))


@command("STRLEN")
def _strlen(keys: Keys, key: bytes) -> bytes:
    return number(len(keys.get(key, bytes) or b""))


def _push(keys: Keys, key: bytes, items: Sequence[bytes], *, left: bool) -> bytes:
    value = keys.get(key, list) or []
    keys.set(key, [*reversed(items), *value] if left else [*value, *items])
    return number(len(value) + len(items))


@command("LPUSH")
def _lpush(keys: Keys, key: bytes, *items: bytes) -> bytes:
    return _push(keys, key, items, left=True)


@command("RPUSH")
def _rpush(keys: Keys, key: bytes, *items: bytes) -> bytes:
    return _push(keys, key, items, left=False)


def _pop(keys: Keys, key: bytes, count: bytes | None, *, left: bool) -> bytes:
    value = keys.get(key, list)
    if value is None:
        return NIL[keys.protocol] if count is None or keys.protocol == 3 else b"*-1\r\n"
    many = 1 if count is None else min(int(count), len(value))
    if left:
        taken, rest = value[:many], value[many:]
    else:
        taken, rest = value[::-1][:many], value[: len(value) - many]
    keys.set(key, rest)
    return bulk(taken[0]) if count is None else array(taken)


@command("LPOP")
def _lpop(keys: Keys, key: bytes, count: bytes | None = None) -> bytes:
    return _pop(keys, key, count, left=True)


@command("RPOP")
def _rpop(keys: Keys, key: bytes, count: bytes | None = None) -> bytes:
    return _pop(keys, key, count, left=False)


@command("LREM")
def _lrem(keys: Keys, key: bytes, count: bytes, element: bytes) -> bytes:
    step = {b"1": 1, b"-1": -1}[count]
    value = (keys.get(key, list) or [])[::step]
    if element not in value:
        return number(0)
    value.remove(element)
    keys.set(key, value[::step])
    return number(1)


@command("LTRIM")
def _ltrim(keys: Keys, key: bytes, first: bytes, last: bytes) -> bytes:
    if value := keys.get(key, list):
        keys.set(key, value[int(first) : int(last) + 1 or None])
    return b"+OK\r\n"


@command("LLEN")
def _llen(keys: Keys, key: bytes) -> bytes:
    return number(len(keys.get(key, list) or ()))


@command("LRANGE")
def _lrange(keys: Keys, key: bytes, first: bytes, last: bytes) -> bytes:
    value = keys.get(key, list) or []
    end = int(last)
    return array(value[int(first) : len(value) if end == -1 else end + 1])


@command("HSET")
def _hset(keys: Keys, key: bytes, *pairs: bytes) -> bytes:
    value = dict(keys.get(key, dict) or {})
    new = dict(zip(pairs[::2], pairs[1::2], strict=True))
    added = len(new.keys() - value.keys())
    keys.set(key, value | new)
    return number(added)


@command("HSETNX")
def _hsetnx(keys: Keys, key: bytes, field: bytes, value: bytes) -> bytes:
    return number(0) if field in (keys.get(key, dict) or {}) else _hset(keys, key, field, value)


@command("HINCRBY")
def _hincrby(keys: Keys, key: bytes, field: bytes, step: bytes) -> bytes:
    text = (keys.get(key, dict) or {}).get(field, b"0")
    if not text.lstrip(b"-").isdigit():
        return b"-ERR hash value is not an integer\r\n"
    _hset(keys, key, field, until(b"%d" % (int(text) + int(step)), deadline_of(text)))
    return number(int(text) + int(step))


@command("HGET")
def _hget(keys: Keys, key: bytes, field: bytes) -> bytes:
    value = (keys.get(key, dict) or {}).get(field)
    return NIL[keys.protocol] if value is None else bulk(value)


@command("HDEL")
def _hdel(keys: Keys, key: bytes, *fields: bytes) -> bytes:
    value = keys.get(key, dict) or {}
    if removed := len(value.keys() & set(fields)):
        keys.set(key, {field: one for field, one in value.items() if field not in fields})
    return number(removed)


@command("HGETALL")
def _hgetall(keys: Keys, key: bytes) -> bytes:
    return array([word for pair in (keys.get(key, dict) or {}).items() for word in pair])


@command("HKEYS")
def _hkeys(keys: Keys, key: bytes) -> bytes:
    return array(list(keys.get(key, dict) or {}))


@command("HLEN")
def _hlen(keys: Keys, key: bytes) -> bytes:
    return number(len(keys.get(key, dict) or ()))


@command("SADD")
def _sadd(keys: Keys, key: bytes, *members: bytes) -> bytes:
    value = keys.get(key, frozenset) or frozenset()
    keys.set(key, value | set(members))
    return number(len(set(members) - value))


@command("SREM")
def _srem(keys: Keys, key: bytes, *members: bytes) -> bytes:
    value = keys.get(key, frozenset) or frozenset()
    keys.set(key, value - set(members))
    return number(len(set(members) & value))


@command("SCARD")
def _scard(keys: Keys, key: bytes) -> bytes:
    return number(len(keys.get(key, frozenset) or ()))


@command("ZADD")
def _zadd(keys: Keys, key: bytes, *pairs: bytes) -> bytes:
    value = keys.get(key, Scores) or Scores()
    new = dict(zip(pairs[1::2], map(int, pairs[::2]), strict=True))
    keys.set(key, value | new)
    return number(len(new.keys() - value.keys()))


@command("ZINCRBY")
def _zincrby(keys: Keys, key: bytes, step: bytes, member: bytes) -> bytes:
    score = b"%d" % ((keys.get(key, Scores) or Scores()).get(member, 0) + int(step))
    _zadd(keys, key, score, member)
    return bulk(score)


@command("ZREM")
def _zrem(keys: Keys, key: bytes, *members: bytes) -> bytes:
    value = keys.get(key, Scores) or Scores()
    keys.set(key, Scores({member: score for member, score in value.items() if member not in members}))
    return number(len(value.keys() & set(members)))


@command("PFADD")
def _pfadd(keys: Keys, key: bytes, *elements: bytes) -> bytes:
    """This HyperLogLog counts exactly: it is a string of its elements, sorted and separated by spaces."""
    before = keys.get(key, bytes)
    after = b" ".join(sorted({*(before or b"").split(), *elements}))
    keys.set(key, after)
    return number(after != before)


def _stream_id(text: bytes) -> tuple[int, int]:
    time_ms, _, sequence = text.partition(b"-")
    return int(time_ms), int(sequence)


@command("XADD")
def _xadd(keys: Keys, key: bytes, wanted: bytes, *pairs: bytes) -> bytes:
    last, entries = keys.get(key, Stream) or Stream()
    time_ms = max(keys.now_ms, last[0]) if wanted == b"*" else int(wanted.partition(b"-")[0])
    new = (time_ms, last[1] + 1 if time_ms == last[0] else 0) if wanted.endswith(b"*") else _stream_id(wanted)
    if new <= last:
        return b"-ERR The ID specified in XADD is equal or smaller than the target stream top item\r\n"
    keys.set(key, Stream(new, (*entries, (new, pairs))))
    return bulk(b"%d-%d" % new)


@command("XDEL")
def _xdel(keys: Keys, key: bytes, gone: bytes) -> bytes:
    last, entries = keys.get(key, Stream) or Stream()
    left = tuple(entry for entry in entries if entry[0] != _stream_id(gone))
    if left != entries:
        keys.set(key, Stream(last, left))
    return number(len(entries) - len(left))


# ---- time to live


@command("PTTL")
def _pttl(keys: Keys, key: bytes) -> bytes:
    if keys.get(key) is None:
        return number(-2)
    return number(keys.expiries[key] - keys.now_ms if key in keys.expiries else -1)


@command("PEXPIRETIME")
def _pexpiretime(keys: Keys, key: bytes) -> bytes:
    return number(-2 if keys.get(key) is None else keys.expiries.get(key, -1))


@command("PEXPIREAT")
def _pexpireat(keys: Keys, key: bytes, at_ms: bytes, condition: bytes = b"") -> bytes:
    assert condition in (b"", b"XX")
    if keys.get(key) is None or (condition and key not in keys.expiries):
        return number(0)
    keys.expiries[key] = int(at_ms)
    return number(1)


@command("GETEX")
def _getex(keys: Keys, key: bytes, unit: bytes, at_ms: bytes) -> bytes:
    assert unit.upper() == b"PXAT"
    value = _get(keys, key)
    _pexpireat(keys, key, at_ms)
    return value


@command("PEXPIRE")
def _pexpire(keys: Keys, key: bytes, in_ms: bytes) -> bytes:
    return _pexpireat(keys, key, b"%d" % (keys.now_ms + int(in_ms)))


@command("PERSIST")
def _persist(keys: Keys, key: bytes) -> bytes:
    return number(keys.get(key) is not None and keys.expiries.pop(key, None) is not None)


# ---- whole values


TYPES = {
    bytes: b"string", list: b"list", dict: b"hash", frozenset: b"set", Scores: b"zset", Stream: b"stream",
    type(None): b"none",
}  # fmt: skip


@command("TYPE")
def _type(keys: Keys, key: bytes) -> bytes:
    return b"+%b\r\n" % TYPES[type(keys.get(key))]


@command("DUMP")
def _dump(keys: Keys, key: bytes) -> bytes:
    value = keys.get(key)
    if value is None:
        return NIL[keys.protocol]
    elements = value.items() if isinstance(value, Mapping) else value
    plain = value if isinstance(value, bytes | list) else [*value] if isinstance(value, Stream) else sorted(elements)
    dump = repr((TYPES[type(value)], plain)).encode()
    if keys.has_field_deadlines and isinstance(value, dict):  # as in Redis, but without a valid footer
        fields = [(field, bytes(one), deadline_of(one)) for field, one in plain]
        dump = (b"".join(field_expiry._as_redis(fields)) + b" " * field_expiry.FOOTER.size).ljust(len(dump))
    return bulk(dump)


@command("RESTORE")
def _restore(keys: Keys, key: bytes, ttl: bytes, dump: bytes, *options: bytes) -> bytes:
    names = [option.upper() for option in options]
    if keys.get(key) is not None and b"REPLACE" not in names:
        return b"-BUSYKEY Target key name already exists.\r\n"
    if dump[0] == field_expiry.REDIS_TABLE:
        kind, plain = TYPES[dict], [(field, (one, at_ms)) for field, one, at_ms in field_expiry._fields(dump, list)]
    else:
        kind, plain = ast.literal_eval(dump.decode())
    make = next(one for one, name in TYPES.items() if name == kind)
    if make is dict:
        plain = [(field, until(*one) if isinstance(one, tuple) else one) for field, one in plain]
    keys.delete(key)
    keys.set(key, Stream(*plain) if make is Stream else make(plain))
    if int(ttl):
        keys.expiries[key] = int(ttl) if b"ABSTTL" in names else keys.now_ms + int(ttl)
        keys.get(key)  # Redis stores no value whose deadline has passed
    return OK


# ---- the whole keyspace


@command("EVAL")
def _eval(keys: Keys, text: bytes, count: bytes, *words: bytes) -> bytes:
    """Only the one script, as a node sends it."""
    if text != noting(EACH_ARGUMENT):
        raise Unsupported(f"the script {text!r}")
    calls = [call.split() for call in words[int(count) :]]
    replies = [int(keys.execute(call, keys.now_ms, keys.protocol)[1:]) for call in calls]
    notes = b"".join(msgpack.packb(call) + msgpack.packb(reply) for call, reply in zip(calls, replies, strict=True))
    return b"*2\r\n" + bulk(notes) + number(1)


@command("DBSIZE")
def _dbsize(keys: Keys) -> bytes:
    return number(sum(keys.get(key) is not None for key in list(keys.values)))


@command("SCAN")
def _scan(keys: Keys, cursor: bytes, *options: bytes) -> bytes:
    """All of it in one page: runs have few keys."""
    assert cursor == b"0", options
    return b"*2\r\n" + bulk(b"0") + array([key for key in sorted(keys.values) if keys.get(key) is not None])


@command("FLUSHDB")
def _flushdb(keys: Keys, *_options: bytes) -> bytes:
    keys.values.clear()
    keys.expiries.clear()
    return OK


@command("REPLICAOF")
def _replicaof(_keys: Keys, host: bytes, port: bytes) -> bytes:
    """Runs have too few keys for one datastore to copy another; it is only told to stop that."""
    if (host.upper(), port.upper()) != (b"NO", b"ONE"):
        raise Unsupported("REPLICAOF another one")
    return OK
