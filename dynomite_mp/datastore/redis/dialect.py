"""The dialect of Redis and Valkey: the queries that replication, repair, full sync and start-up need.

    Question --Requests--> datastore --replies (ReplyError: refused)--> Question --> answer

Redis before 7 has no PEXPIRETIME, so there an expiry is computed from PTTL and the datastore's own clock.

protocol.redis has the wire format and the commands of clients, and datastore.question runs the queries.

Invariants: no reply has more than CHUNK elements; strings have no limit. A value whose type changes between two
commands is left out, because it is being written and will be checked again.
"""

import re
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final

import hiredis

from dynomite_mp.datastore.backup_filters import RedisFilter
from dynomite_mp.datastore.question import (
    DatastoreUnreachable,
    ElementPage,
    Held,
    Question,
    Refused,
    Requests,
    Value,
    batches_by_size,
    in_steps,
)
from dynomite_mp.datastore.redis.asking import (
    Asked,
    Words,
    ask_all,
    ask_info,
    ask_one,
    directly,
    other_sizes,
    told_of,
    within,
)
from dynomite_mp.datastore.redis.hidden import visible
from dynomite_mp.datastore.redis.joined_values import JOINED, joined
from dynomite_mp.datastore.redis.script_journal import record_in
from dynomite_mp.datastore.redis.stream_groups import groups_and_counters
from dynomite_mp.errors import Fate
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.element_cursors import MARK_BITS, RESTART, mark_of
from dynomite_mp.protocol.redis.plain_values import unambiguous
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import Error, encode_reply
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_guard import RANDOM_TRIES
from dynomite_mp.protocol.redis.value_digest import sorted_rows, value_digest

OLDEST: Final = (6, 2)
"""The first version whose SET accepts an absolute expiry."""
CURSOR_BITS: Final = 64  # bits of the datastore's own cursor; the database number is above them
CHUNK: Final = 5000
UNMEASURED_BYTES: Final = 1 << 19  # assumed for a collection if the datastore refuses MEMORY USAGE
GONE_MS: Final = -2
ASSENTS: Final = (b"+", b"*", b"%")  # first bytes of OK, PONG, and the reply to HELLO in RESP2 and RESP3
UNUSED_KEY: Final = b"\xffdyno:log:unused"
NEEDED_COMMANDS: Final = (
    ("INFO", "server"), ("SELECT", 0), ("SCAN", 0, "COUNT", 1), ("GET", UNUSED_KEY), ("SET", UNUSED_KEY, "", "XX"),
    ("DEL", UNUSED_KEY), ("DUMP", UNUSED_KEY), ("RESTORE", UNUSED_KEY, 0, ""), ("PTTL", UNUSED_KEY),
    ("PEXPIREAT", UNUSED_KEY, 1), ("TYPE", UNUSED_KEY), ("EVAL", "return 1", 0), ("MULTI",), ("EXEC",),
    ("WATCH", UNUSED_KEY), ("UNWATCH",), ("UNLINK", UNUSED_KEY), ("EXISTS", UNUSED_KEY), ("PERSIST", UNUSED_KEY),
    ("DISCARD",),
)  # fmt: skip
"""What replication sends besides the commands of clients, in forms that change nothing."""
MISSING_COMMAND: Final = ("ERR unknown command", "NOPERM")
"""The errors of a datastore that is too old for a command, or whose user may not run it."""
NO_SUCH_DATABASE: Final = 2**31 - 1
LARGEST: Final = "proto-max-bulk-len"
SAMPLED_KEYS: Final = 4000
"""How many keys are counted in a datastore that keeps no count. A full sync of so few keys does not use REPLICAOF."""
NAMED_CONNECTION: Final = re.compile(rb" name=(\S+) .*?\bidle=(\d+)")
NUMERIC_CURSORS: Final = "redis-cursor-compatible"
TEXT_CURSORS: Final = f"the datastore returns cursors that are not numbers; in Kvrocks, set {NUMERIC_CURSORS} to yes"


class Redis:
    """Implements datastore.dialect.Dialect for Redis and Valkey."""

    lists_keys_directly = False
    ping = request("PING")
    upgrade = request("HELLO", 3)
    limits = request("CONFIG", "GET", LARGEST)
    connections = request("CLIENT", "LIST")
    log_files = ("appendonlydir/*.incr.aof", "appendonly.aof")  # since Redis 7, and before

    def __init__(self, databases: int = 1) -> None:
        self._databases = databases
        probed = (NO_SUCH_DATABASE, databases - 1, 0) if databases > 1 else ()
        self.database_probes = tuple(request("SELECT", database) for database in probed)

    def serving(self, databases: int) -> "Redis":
        return Redis(databases)

    def database_of(self, name: bytes) -> int:
        return unaddressed(request("TYPE", name))[0]

    def directly(self, asked: Requests) -> Asked:
        return directly(asked)

    # ---- a connection begins

    def login(self, user: str | None, password: str | None) -> bytes:
        return request("AUTH", *((user,) if user else ()), password) if password else b""

    def largest_value(self, reply: bytes) -> int:
        words = reply.split(b"\r\n")
        return int(words[4]) if LARGEST.encode() in words and words[4].isdigit() else 0

    def refusal(self, reply: bytes) -> str:
        return "" if reply.startswith(ASSENTS) else reply.split(b"\r\n", 1)[0].decode(errors="replace")

    def naming(self, name: str) -> bytes:
        return request("CLIENT", "SETNAME", name)

    def connection_names(self, reply: Any, idle_s: int) -> list[str]:
        rows = NAMED_CONNECTION.findall(reply) if isinstance(reply, bytes) else ()  # the user may not have the right
        return [name.decode(errors="replace") for name, idle in rows if int(idle) < idle_s]

    def backup_filter(self) -> RedisFilter:
        return RedisFilter()

    def replies(self) -> hiredis.Reader:
        return hiredis.Reader(protocolError=DatastoreUnreachable)

    def fate(self, reply: bytes) -> int:
        return fate(reply)

    # ---- the whole data set

    def identity(self) -> Question[bytes]:
        info = yield from ask_info("server")
        return info.get(b"run_id") or info.get(b"process_id", b"")  # Kvrocks has no run_id

    def version(self) -> Question[bytes]:
        info = yield from ask_info("server")
        return b" ".join(info.get(name + b"_version", b"") for name in (b"redis", b"valkey", b"kvrocks", b"dragonfly"))

    def shortcoming(self) -> Question[str]:
        replies = yield from ask_all(NEEDED_COMMANDS)
        errors = {str(words[0]): str(one) for words, one in zip(NEEDED_COMMANDS, replies, strict=True)}
        if waiting := next((text for text in errors.values() if text.startswith(("LOADING", "BUSY", "NOAUTH"))), ""):
            raise DatastoreUnreachable(waiting)
        if refused := [name for name, text in errors.items() if text.startswith(MISSING_COMMAND) or "NOPERM" in text]:
            return f"it refuses {', '.join(refused)}; allow that for datastore_user, and rename no such command"
        return (yield from self._unsuitable_version())

    def _unsuitable_version(self) -> Question[str]:
        version = (yield from ask_info("server")).get(b"redis_version", b"").decode(errors="replace")
        number = tuple(int(part) for part in version.split(".")[:2] if part.isdigit())
        if not number or number >= OLDEST:
            return ""
        # Kvrocks calls itself Redis 4.0, so ask for a command that came with 6.2.
        described, cursors = yield from ask_all([("COMMAND", "INFO", "GETEX"), ("CONFIG", "GET", NUMERIC_CURSORS)])
        if isinstance(described, list) and any(described):
            return TEXT_CURSORS if cursors == [NUMERIC_CURSORS.encode(), b"no"] else ""
        return f"it is Redis {version}; several racks need Redis {'.'.join(map(str, OLDEST))} or Valkey"

    def stored_positions(self) -> Question[dict[bytes, bytes]]:
        cursor = b"0"
        while True:
            (page,) = yield from ask_all([("SCAN", cursor, "MATCH", RESERVED + b"*", "COUNT", CHUNK)])
            cursor, keys = page if isinstance(page, list) else (b"0", ())
            values = yield from ask_all([("GET", key) for key in keys])
            pairs = ((key.removeprefix(RESERVED), one) for key, one in zip(keys, values, strict=True))
            found = {name: record_in(one, bool) for name, one in pairs if isinstance(one, bytes)}
            if found or cursor == b"0":
                return found

    def ignores_databases(self) -> Question[bool]:
        (reply,) = yield from ask_all([("SELECT", NO_SUCH_DATABASE)])
        return not isinstance(reply, hiredis.ReplyError)

    def count(self) -> Question[int]:
        if total := sum((yield from self.sizes()).values()):
            return total
        # Kvrocks reports 0 until it is told to count. A rack that seems empty would never be the source of a full sync.
        (page,) = yield from ask_all([("SCAN", 0, "COUNT", SAMPLED_KEYS)])
        return len(visible(page[1])) if isinstance(page, list) else 0

    def evicts(self) -> Question[bool]:
        info = yield from ask_info("memory")
        return info.get(b"maxmemory", b"0") != b"0" and info.get(b"maxmemory_policy") != b"noeviction"

    def page(self, cursor: int, keys: int) -> Question[tuple[int, list[bytes]]]:
        database, inner = divmod(cursor, 1 << CURSOR_BITS)
        after, found = yield from ask_one(*within(database, "SCAN", inner, "COUNT", keys))
        if not after.isdigit():
            raise DatastoreUnreachable(TEXT_CURSORS)
        names = [named(database, key) for key in found] if database else visible(found)
        if int(after) == 0:
            others = yield from other_sizes(self._databases)
            database = min((number for number in others if number > database), default=0)
        return database << CURSOR_BITS | int(after), names

    def told(self, answer: Any, protocol: int) -> bytes:
        return encode_reply(answer, protocol)

    def refused(self, why: str) -> bytes:
        return encode_reply(Error(why), 2)

    def sizes(self) -> Question[dict[int, int]]:
        return {0: int((yield from ask_one("DBSIZE"))), **(yield from other_sizes(self._databases))}

    def tallies(self) -> Question[dict[int, tuple[int, int, int]]]:
        text = yield from ask_one("INFO", "keyspace")
        rows = (map(int, row) for row in re.findall(rb"db(\d+):keys=(\d+),expires=(\d+),avg_ttl=(\d+)", text))
        return {number: (keys, expiring, expiring * mean_ms) for number, keys, expiring, mean_ms in rows}

    def matching(self, database: int, options: Sequence[bytes]) -> Question[list[bytes]]:
        found: list[bytes] = told_of((yield from ask_all([within(database, "KEYS", *options)])))
        return visible(found)

    def page_as_asked(self, database: int, cursor: int, options: Sequence[bytes]) -> Question[tuple[int, list[bytes]]]:
        after, found = told_of((yield from ask_all([within(database, "SCAN", cursor, *options)])))
        return _cursor_for_client(after), visible(found)

    def element_page(self, options: Sequence[bytes], *, restarts: bool) -> Question[ElementPage]:
        command, key, cursor, *rest = options
        inner, mark = (0, RESTART) if restarts else divmod(int(cursor), 1 << MARK_BITS)
        is_start = mark <= RESTART
        # INFO comes second, so that a restart of the datastore just before the page is noticed.
        page, info = yield from ask_all([(command, key, 0 if is_start else inner, *rest), ("INFO", "server")])
        for reply in (page, info):
            if isinstance(reply, hiredis.ReplyError) and fate(f"-{reply}\r\n".encode()) & Fate.OPEN:
                raise DatastoreUnreachable(str(reply))
        (after, elements), own_mark = told_of([page]), mark_of(told_of([info]))
        following = _cursor_for_client(after) and int(after) << MARK_BITS | own_mark
        return ElementPage(b"%d" % following, elements, is_start or mark == own_mark)

    def any_key(self, database: int) -> Question[bytes | None]:
        for _ in range(RANDOM_TRIES):
            found: bytes | None = told_of((yield from ask_all([within(database, "RANDOMKEY")])))
            if found is None or visible([found]):
                return found
        return None

    def end_script(self, is_function: bool = False) -> Question[tuple[int, bytes]]:
        (reply,) = yield from ask_all([("FUNCTION" if is_function else "SCRIPT", "KILL")])
        if isinstance(reply, hiredis.ReplyError):
            return int(not str(reply).startswith("NOTBUSY")), f"-{reply}\r\n".encode()
        return 2, b"+OK\r\n"

    # ---- keys

    def exist(self, keys: Sequence[bytes]) -> Question[list[bool | None]]:
        replies = yield from ask_all([("EXISTS", key) for key in keys])
        return [bool(reply) if isinstance(reply, int) else None for reply in replies]

    def states(self, keys: Sequence[bytes], detail: int = 0) -> Question[dict[bytes, Held]]:
        replies = yield from ask_all([words for key in keys for words in ((b"TYPE", key), (b"PEXPIRETIME", key))])
        kinds, expiries = replies[::2], replies[1::2]
        if any(isinstance(reply, hiredis.ReplyError) for reply in expiries):
            expiries = yield from _expiries_of_old(keys)
            if refused := next((reply for reply in expiries if isinstance(reply, hiredis.ReplyError)), None):
                raise DatastoreUnreachable(f"'PTTL': {refused}")
        there = [
            (key, kind, expires_ms)
            for key, kind, expires_ms in zip(keys, kinds, expiries, strict=True)
            if expires_ms != GONE_MS and not isinstance(kind, hiredis.ReplyError)
        ]
        sizes = yield from ask_all([_measuring(key, kind) for key, kind, _ in there])
        states: dict[bytes, Held] = {}
        for batch in batches_by_size(there, [size if isinstance(size, int) else UNMEASURED_BYTES for size in sizes]):
            states |= yield from _states(batch, detail)
        return states

    def value(self, key: bytes) -> Question[Value | None]:
        expires_ms, content = yield from ask_all([(b"PEXPIRETIME", key), (b"DUMP", key)])
        if isinstance(expires_ms, hiredis.ReplyError) and str(expires_ms).startswith(MISSING_COMMAND):
            (expires_ms,) = yield from _expiries_of_old((key,))
        if isinstance(expires_ms, int) and isinstance(content, bytes | None):
            return Value(content, expires_ms)
        return None

    def elements(self, key: bytes) -> Question[Value | None]:
        (kind,) = yield from ask_all([(b"TYPE", key)])
        if kind in JOINED:
            (found,) = yield from _values([(key, kind)])
            if found and not (yield from _beside([(key, kind, found)])).get(key):
                (expires_ms,) = yield from _expiries((key,))
                return Value(None, expires_ms, kind, found) if isinstance(expires_ms, int) else None
        return (yield from self.value(key))

    def put(self, key: bytes, value: Value) -> list[bytes]:
        if value.elements:
            return joined(key, value)
        if value.content is None:
            return [request(b"DEL", key)]
        return [request(b"RESTORE", key, max(value.expires_ms, 0), unambiguous(value.content), b"REPLACE", b"ABSTTL")]


def _cursor_for_client(cursor: bytes) -> int:
    if not cursor.isdigit():
        raise Refused(f"ERR dynomite-mp: {TEXT_CURSORS}")
    return int(cursor)


def _expiries(keys: Sequence[bytes]) -> Asked:
    replies = yield from ask_all([(b"PEXPIRETIME", key) for key in keys])
    if any(isinstance(reply, hiredis.ReplyError) for reply in replies):
        return (yield from _expiries_of_old(keys))
    return replies


def _expiries_of_old(keys: Sequence[bytes]) -> Asked:
    """Compute the results of PEXPIRETIME from TIME and PTTL, for a datastore without that command."""
    now, *left = yield from ask_all([(b"TIME",), *((b"PTTL", key) for key in keys)])
    if isinstance(now, hiredis.ReplyError):
        return [now] * len(keys)
    seconds, microseconds = now
    now_ms = int(seconds) * 1000 + int(microseconds) // 1000
    return [now_ms + ms if isinstance(ms, int) and ms >= 0 else ms for ms in left]


# ---- values, read whole

SIZES: Final[dict[bytes, bytes]] = {
    b"list": b"LLEN",
    b"set": b"SCARD",
    b"zset": b"ZCARD",
    b"hash": b"HLEN",
    b"stream": b"XLEN",
}
READ_WHOLE: Final[dict[bytes, tuple[bytes, ...]]] = {
    b"string": (b"GET",),
    b"list": (b"LRANGE", b"0", b"-1"),
    b"set": (b"SMEMBERS",),
    b"zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    b"hash": (b"HGETALL",),
    b"stream": (b"XRANGE", b"-", b"+"),
}


def _measuring(key: bytes, kind: bytes) -> Words:
    return (b"STRLEN", key) if kind == b"string" else (b"MEMORY", b"USAGE", key, b"SAMPLES", CHUNK)


def _states(there: Sequence[tuple[bytes, bytes, int]], detail: int) -> Question[dict[bytes, Held]]:
    """Read the values of all (key, type, expiry) at once, and keep only their digests."""
    values = yield from _values([(key, kind) for key, kind, _ in there])
    held = [(key, kind, value) for (key, kind, _), value in zip(there, values, strict=True)]
    beside = yield from _beside(held, detail)
    states = {}
    for (key, kind, expires_ms), value in zip(there, values, strict=True):
        if value is not None:
            states[key] = Held((yield from in_steps(value_digest(kind, value, beside.get(key)))), expires_ms)
    return states


def _values(wanted: Sequence[tuple[bytes, bytes]]) -> Question[list[Any]]:
    """Read the complete value of each (key, type), or None if the key is gone or has changed its type."""
    sized = [place for place, (_, kind) in enumerate(wanted) if kind in SIZES]
    sizes = yield from ask_all([(SIZES[kind], key) for key, kind in wanted if kind in SIZES])
    large = {place: size for place, size in zip(sized, sizes, strict=True) if isinstance(size, int) and size > CHUNK}
    small = [place for place in range(len(wanted)) if place not in large]
    replies = yield from ask_all([_whole(*wanted[place]) for place in small])
    values: dict[int, Any] = dict(zip(small, replies, strict=True))
    for place, size in large.items():
        key, kind = wanted[place]
        values[place] = yield from IN_PARTS[kind](key, size)
    return [None if isinstance(values[place], hiredis.ReplyError) else values[place] for place in range(len(wanted))]


def _whole(key: bytes, kind: bytes) -> Words:
    command, *rest = READ_WHOLE.get(kind, (b"DUMP",))
    return (command, key, *rest)


def _list(key: bytes, size: int) -> Question[list[bytes] | None]:
    return (yield from _windows(size, b"LRANGE", key))


def _zset(key: bytes, size: int) -> Question[list[bytes] | None]:
    return (yield from _windows(size, b"ZRANGE", key, b"WITHSCORES"))


def _windows(size: int, command: bytes, key: bytes, *options: bytes) -> Question[list[bytes] | None]:
    found: list[bytes] = []
    for start in range(0, size, CHUNK):
        (part,) = yield from ask_all([(command, key, start, start + CHUNK - 1, *options)])
        if isinstance(part, hiredis.ReplyError):
            return None
        found += part
    return found


def _set(key: bytes, _size: int) -> Question[list[bytes] | None]:
    return (yield from _scanned(b"SSCAN", key))


def _hash(key: bytes, _size: int) -> Question[list[bytes] | None]:
    return (yield from _scanned(b"HSCAN", key))


def _scanned(command: bytes, key: bytes) -> Question[list[bytes] | None]:
    """An element may come twice."""
    found: list[bytes] = []
    cursor = b"0"
    while True:
        (reply,) = yield from ask_all([(command, key, cursor, b"COUNT", CHUNK)])
        if isinstance(reply, hiredis.ReplyError):
            return None
        cursor, part = reply
        found += part
        if cursor == b"0":
            return found


def _stream(key: bytes, _size: int) -> Question[list[Any] | None]:
    found: list[Any] = []
    first = b"-"
    while True:
        (part,) = yield from ask_all([(b"XRANGE", key, first, b"+", b"COUNT", CHUNK)])
        if isinstance(part, hiredis.ReplyError):
            return None
        found += part
        if len(part) < CHUNK:
            return found
        last_id, *_ = part[-1]
        first = b"(" + last_id


IN_PARTS: Final[dict[bytes, Callable[[bytes, int], Question[Any]]]] = {
    b"list": _list,
    b"set": _set,
    b"zset": _zset,
    b"hash": _hash,
    b"stream": _stream,
}


# ---- what reading a value whole does not show


def _beside(held: Sequence[tuple[bytes, bytes, Any]], detail: int = 0) -> Question[dict[bytes, list[bytes]]]:
    """Read the groups and counters of streams, and the field expiries of hashes. `held` has (key, type, value)."""
    streams = [key for key, kind, value in held if kind == b"stream" and value is not None]
    hashes = {key: value for key, kind, value in held if kind == b"hash" and value}
    found = yield from groups_and_counters(streams, detail)
    if hashes and (yield from _fields_expire()):
        for key, value in hashes.items():
            found[key] = yield from _field_expiries(key, value[::2])
    return found


def _fields_expire() -> Question[bool]:
    """Tell whether any hash has expiring fields. Redis and Valkey report that under different names."""
    return bool(re.search(rb"(subexpiry|keys_with_volatile_items)=[1-9]", (yield from ask_one("INFO", "keyspace"))))


def _field_expiries(key: bytes, fields: list[bytes]) -> Question[list[bytes]]:
    """Return the fields that expire, in order, each followed by its expiry."""
    found: list[bytes] = []
    rows = yield from in_steps(sorted_rows(fields, 1))
    while part := [field for (field,) in islice(rows, CHUNK)]:
        (expiries,) = yield from ask_all([(b"HPEXPIRETIME", key, b"FIELDS", len(part), *part)])
        if isinstance(expiries, list):
            pairs = zip(part, expiries, strict=True)
            found += [word for field, at_ms in pairs if at_ms >= 0 for word in (field, b"%d" % at_ms)]
    return found
