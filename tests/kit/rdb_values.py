"""Values of every encoding at its size boundaries, and a way to read them that does not use the code under test."""

import os
import random
import sys
from pathlib import Path

from dynomite_mp.datastore import managed
from tests.kit.cluster import READ_WHOLE, many
from tests.kit.load.bare_store import BareStore, find_store_binary
from tests.kit.nodes import Resp

FAR_MS = 4102444800000
NO_DELAY = ("--repl-diskless-sync-delay", "0")
LIBRARY = b"#!lua name=shop\nredis.register_function('answer', function() return 42 end)"
# Where RDB lengths, listpack and ziplist headers, and the trailing lengths of listpack elements change their size.
SIZES = sorted({size + step for size in (1, 63, 126, 253, 4095, 8192, 16378, 16383) for step in (-1, 0, 1, 2)})
HUGE_SIZES = (2097145, 2097146, 2097147)
INTEGERS = [
    0,
    12,
    13,
    *(sign * 2**bits + step for bits in (7, 12, 15, 23, 31, 63) for sign in (1, -1) for step in (-1, 0)),
]
SCORES = ("inf", "-inf", "0", "0.1", "-2.5e-308", "1.7976931348623157e308", "9007199254740993", "3")
PACKED = (  # keeps large elements in listpacks and ziplists
    "--hash-max-ziplist-value", "4000000", "--zset-max-ziplist-value", "4000000", "--list-max-ziplist-size", "-5",
)  # fmt: skip


def servers():
    """Return the system's server, the bundled Valkey, the Redis 8 of `make tools`, and DYNOMITE_MP_MORE_SERVERS."""
    more = os.environ.get("DYNOMITE_MP_MORE_SERVERS", "").split(os.pathsep)
    more += map(str, Path(sys.prefix).glob("redis-8/bin/redis-server"))
    return list(dict.fromkeys(filter(None, (find_store_binary(), managed.bundled_binary(), *more))))


def server(binary=None, *options):
    return BareStore(binary=binary, options=(*NO_DELAY, *options))


def connect(store):
    return Resp(store.host, store.port, timeout_s=60)


def run(link, commands):
    replies = many(link, commands)
    assert not [
        (words[:2], reply) for words, reply in zip(commands, replies, strict=True) if isinstance(reply, Exception)
    ]
    return replies


def boundary_commands(sizes=SIZES):
    rng = random.Random(7)
    commands = []
    for size in sizes:
        for name, text in ((f"random:{size}", rng.randbytes(size)), (f"same:{size}", b"x" * size)):
            commands += [
                ("SET", f"string:{name}", text),
                ("RPUSH", f"list:{name}", "first", text, "last"),
                ("HSET", f"hash:{name}", "a", text, text, "b", "z", "last"),
                ("SADD", f"set:{name}", text, "other"),
                ("ZADD", f"zset:{name}", 1, text, 2, "last"),
                ("XADD", f"stream:{name}", "1-1", "field", text, "z", "last"),
            ]
    for number in INTEGERS:
        commands += [("SET", number, number), ("SADD", f"intset:{number}", number, 1), ("RPUSH", "integers", number)]
    for count in (63, 64, 128, 129, 512, 513, 16383, 16384):
        pairs = [word for number in range(count) for word in (number, f"m{number}")]
        commands += [("HSET", f"fields:{count}", *pairs), ("ZADD", f"scores:{count}", *pairs)]
        commands += [("SADD", f"members:{count}", *range(count)), ("RPUSH", f"elements:{count}", *pairs[:count])]
    return [*commands, ("SET", b"", "empty name"), ("SET", b"k" * 16384, "long name")]


def usual_commands(prefix=""):
    """Return a few keys of each type, some with an expiry."""
    stream, empty = f"{prefix}stream", f"{prefix}empty stream"
    return [
        ("SET", f"{prefix}text", "value"),
        ("SET", prefix.encode() + b"\x00\xff\r\n key", b"\r\n\x00", "PXAT", FAR_MS),
        ("PFADD", f"{prefix}hll", *range(50)),
        ("RPUSH", f"{prefix}list", "a", "x" * 16378, 7, "z"),
        ("SADD", f"{prefix}set", "a", "b", 5),
        ("HSET", f"{prefix}hash", "a", 1, "b", "two"),
        ("PEXPIREAT", f"{prefix}hash", FAR_MS + 1),
        ("ZADD", f"{prefix}zset", *(word for score in SCORES for word in (score, f"m{score}"))),
        *(("XADD", stream, f"{number}-{number % 3}", f"f{number // 4}", number) for number in range(1, 130)),
        ("XGROUP", "CREATE", stream, "group", 0),
        ("XGROUP", "CREATE", stream, "idle", "5-0"),
        ("XREADGROUP", "GROUP", "group", "one", "COUNT", 3, "STREAMS", stream, ">"),
        ("XREADGROUP", "GROUP", "group", "two", "COUNT", 2, "STREAMS", stream, ">"),
        ("XDEL", stream, "9-0"),
        ("XGROUP", "CREATE", empty, "group", "$", "MKSTREAM"),
    ]


def add_newer_types(link):
    """Add expiring hash fields, and the streams of Redis 8.6 and 8.8, where the server has them."""
    for name, count in (("few", 3), ("many", 600)):
        run(link, [("HSET", f"timed:{name}", *(word for number in range(count) for word in (f"f{number}", number)))])
        for number in (0, 2):
            link.call("HPEXPIREAT", f"timed:{name}", FAR_MS + number, "FIELDS", 1, f"f{number}")
    run(link, [("XADD", "newer", "1-1", "a", "b"), ("XGROUP", "CREATE", "newer", "g", 0)])
    link.call("XADD", "newer", "IDMP", "producer", "message", "*", "a", "b")
    run(link, [("XREADGROUP", "GROUP", "g", "c", "STREAMS", "newer", ">")])
    link.call("XNACK", "newer", "g", "FAIL", "IDS", 1, "1-1")


def snapshot_of(store):
    with connect(store) as link:
        assert link.call("SAVE") == b"OK"
    with open(os.path.join(store.directory.name, "dump.rdb"), "rb") as file:  # noqa: PTH118
        return file.read()


def keys_of(link):
    cursor, keys = b"0", set()
    while True:
        cursor, found = link.call("SCAN", cursor, "COUNT", 2000)
        keys.update(found)
        if cursor == b"0":
            return sorted(keys)


def values_of(link, keys):
    """Return the type, value and expiry of each key, by ordinary commands. An old server gives no expiry."""
    kinds = many(link, [("TYPE", key) for key in keys])
    reads = [READ_WHOLE.get(kind, (b"EXISTS",)) for kind in kinds]
    values = many(link, [(read[0], key, *read[1:]) for key, read in zip(keys, reads, strict=True)])
    expiries = many(link, [("PEXPIRETIME", key) for key in keys])
    return {
        key: (kind, _comparable(link, key, kind, value), None if isinstance(expiry, Exception) else expiry)
        for key, kind, value, expiry in zip(keys, kinds, values, expiries, strict=True)
    }


def _comparable(link, key, kind, value):
    if kind == b"set":
        return sorted(value)
    if kind == b"zset":
        return [(member, float(score)) for member, score in zip(value[::2], value[1::2], strict=True)]
    if kind == b"hash":
        expiries = link.call("HPEXPIRETIME", key, "FIELDS", 3, "f0", "f1", "f2") if b"timed:" in key else None
        timed = isinstance(expiries, list) and max(expiries) > 0 and expiries
        return sorted(zip(value[::2], value[1::2], strict=True)), timed or None
    if kind == b"stream" and not key.startswith(b"many:"):
        groups = [dict(zip(row[::2], row[1::2], strict=True)) for row in link.call("XINFO", "GROUPS", key)]
        pending = [link.call("XPENDING", key, group[b"name"], "-", "+", 100) for group in groups]
        owners = [[(row[0], row[1] or b"dynomite-mp:released") for row in rows] for rows in pending]
        return value, [(group[b"name"], group[b"last-delivered-id"]) for group in groups], owners
    return value


def content_of(link, databases=(0,)):
    found = {}
    for database in databases:
        assert link.call("SELECT", database) == b"OK"
        found |= {(database, key): value for key, value in values_of(link, keys_of(link)).items()}
    link.call("SELECT", 0)
    return found


def differences(left, right):
    """Return the first keys that differ. An expiry that one side cannot tell is not compared."""

    def is_same(one, other):
        return one and other and one[:2] == other[:2] and (one[2] == other[2] or None in (one[2], other[2]))

    return [key for key in sorted(left.keys() | right.keys()) if not is_same(left.get(key), right.get(key))][:10]
