"""The dialect of memcached 1.6: the queries that replication, repair, full sync and start-up need.

Requests have the array form that nodes use (protocol.memcache.commands), and replies are raw bytes. memcached has no
cursor. So its keys are listed all at once on a dedicated connection, and are kept here until they are read.

protocol.memcache has the wire format, and datastore.question runs the queries.
"""

import itertools
import re
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, Final, Self
from urllib.parse import unquote_to_bytes

from dynomite_mp.datastore.backup_filters import MemcachedFilter
from dynomite_mp.datastore.question import (
    DatastoreUnreachable,
    Held,
    Question,
    Refused,
    Requests,
    Value,
    batches_by_size,
)
from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.memcache import items
from dynomite_mp.protocol.memcache.forms import text_of
from dynomite_mp.protocol.memcache.replies import reply_size
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import Error, encode_reply
from dynomite_mp.protocol.redis.requests import request

NEEDED_SETTINGS: Final = {
    b"lru_crawler": "it lists no keys for a full sync, a repair or a backup; start it without -o no_lru_crawler",
    b"dump_enabled": "it lists no keys for a full sync, a repair or a backup; start it without -X",
    b"flush_enabled": "it refuses flush_all; start it without -F",
    b"cas_enabled": "it has no cas ids; start it without -C",
}
OLDEST: Final = (1, 6, 10)
"""The first version whose meta commands have their final form."""
SOME_TIME_MS: Final = 1 << 52  # stands for any expiry: datastores report it in seconds, each by its own clock
ITEM_SIZE: Final = re.compile(rb"HD s(\d+)")
LISTED: Final = re.compile(rb"key=(\S+) [^\n]*\n")
LISTED_RECORD: Final = re.compile(rb"%FFdyno%3Alog%3A\S+%20record(?= )")
LISTED_PER_S: Final = 20_000  # the lowest expected rate of a key listing
LISTS_MOST: Final = 8
BUSY_S, BUSY_TIMES = 0.25, 240  # retries while the LRU crawler is busy
OFFSET_BITS, LIST_NUMBERS = 40, 1 << 14
PAGE_KEYS: Final = 500


class Listing(bytearray):
    """The keys of an `lru_crawler metadump`, still URL-encoded, each followed by a space."""


class MemcacheReplies:
    """Parses memcached's replies. Implements datastore.dialect.Replies."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._listing = Listing()

    def feed(self, data: bytes, /) -> None:
        self._data += data

    def gets(self) -> Any:
        if self._data.startswith(b"key="):
            end = self._data.find(b"\nEND\r\n") + 1 or self._data.rfind(b"\n") + 1
            self._listing += b"".join(key + b" " for key in LISTED.findall(self._data, 0, end))
            del self._data[:end]
        try:
            size = reply_size(self._data)
        except ProtocolError as problem:
            raise DatastoreUnreachable(str(problem), "see servers: and data_store:") from None
        if not size:
            return False
        reply, listing, self._listing = bytes(self._data[:size]), self._listing, Listing()
        del self._data[:size]
        return listing if listing and reply == b"END\r\n" else reply


class Memcache:
    """Implements datastore.dialect.Dialect for memcached."""

    connections = b""
    lists_keys_directly = True
    log_files = database_probes = ()
    ping = limits = b"version\r\n"
    upgrade = b""

    def __init__(self, unix_time_s: Callable[[], float]) -> None:
        self._unix_time_s = unix_time_s
        self._lists: dict[int, Listing] = {}
        self._numbers = itertools.count()

    def serving(self, _databases: int) -> Self:
        return self

    def database_of(self, _name: bytes) -> int:
        return 0

    def directly(self, asked: Requests) -> Question[list[Any]]:
        return (yield asked._replace(payloads=[text_of(one) for one in asked.payloads]))

    # ---- a connection begins

    def login(self, _user: str | None, _password: str | None) -> bytes:
        return b""

    def largest_value(self, _reply: bytes) -> int:
        return 0  # memcached refuses a larger value itself, and keeps the connection

    def refusal(self, reply: bytes) -> str:
        return "" if reply.startswith(b"VERSION") else reply.split(b"\r\n", 1)[0].decode(errors="replace")

    def naming(self, _name: str) -> bytes:
        return b""

    def connection_names(self, _reply: Any, _idle_s: int) -> list[str]:
        return []

    def backup_filter(self) -> MemcachedFilter:
        return MemcachedFilter()

    def replies(self) -> MemcacheReplies:
        return MemcacheReplies()

    def fate(self, reply: bytes) -> int:
        return fate(reply)  # only errors of nodes matter: a cache may lose an item that it could not store

    # ---- the whole data set

    def identity(self) -> Question[bytes]:
        told = yield from statistics()
        return b"%b:%d" % (told[b"pid"], int(told[b"time"]) - int(told[b"uptime"]))

    def version(self) -> Question[bytes]:
        return (yield from statistics())[b"version"]

    def shortcoming(self) -> Question[str]:
        version = (yield from statistics())[b"version"].decode(errors="replace")
        if tuple(map(int, re.findall(r"\d+", version)[:3])) < OLDEST:
            return f"it is memcached {version}; several racks need {'.'.join(map(str, OLDEST))}"
        told = yield from statistics(b" settings")
        return "; ".join(why for name, why in NEEDED_SETTINGS.items() if told.get(name) == b"no")

    def stored_positions(self) -> Question[dict[bytes, bytes]]:
        settings = yield from statistics(b" settings")
        if b"no" in (settings.get(b"lru_crawler"), settings.get(b"dump_enabled")) or not (yield from self.count()):
            return {}
        keys = [unquote_to_bytes(bytes(one)) for one in LISTED_RECORD.findall((yield from self._listing()))]
        replies = (yield Requests([items.peek(key) for key in keys], len(keys))) if keys else []
        names = (key.removeprefix(RESERVED).removesuffix(b" record") for key in keys)
        found = zip(names, (items.item_in(reply, 0) for reply in replies), strict=True)
        return {name: item.value[: item.flags] for name, item in found if item}

    def count(self) -> Question[int]:
        return int((yield from statistics())[b"curr_items"])

    def evicts(self) -> Question[bool]:
        yield Requests((), 0)
        return True

    def page(self, cursor: int, keys: int) -> Question[tuple[int, list[bytes]]]:
        number, at = divmod(cursor, 1 << OFFSET_BITS)
        if number not in self._lists:  # the first page, or the listing was evicted: keys may come twice
            number, at = next(self._numbers) % LIST_NUMBERS + 1, 0
            self._lists[number] = yield from self._listing()
            if len(self._lists) > LISTS_MOST:
                del self._lists[next(iter(self._lists))]
        listing, found = self._lists[number], list[bytes]()
        while len(found) < keys and at < len(listing):
            end = listing.index(b" ", at)
            if not (key := unquote_to_bytes(bytes(listing[at:end]))).startswith(RESERVED):
                found.append(key)
            at = end + 1
        if at < len(listing):
            return number << OFFSET_BITS | at, found
        del self._lists[number]
        return 0, found

    def _listing(self) -> Question[Listing]:
        patience_s = (yield from self.count()) / LISTED_PER_S
        asked = request(b"mc:local", b"lru_crawler metadump hash\r\n")
        for times in range(BUSY_TIMES):
            (reply,) = yield Requests((asked,), 1, BUSY_S if times else 0.0, patience_s)
            if isinstance(reply, Listing) or reply == b"END\r\n":
                return reply if isinstance(reply, Listing) else Listing()
            if not reply.startswith((b"BUSY", b"ERROR locked")):
                break
        hint = "start it without -X and -o no_lru_crawler"
        raise DatastoreUnreachable(f"it does not list its keys: {self.refusal(reply)}", hint)

    def told(self, answer: Any, protocol: int) -> bytes:
        return encode_reply(answer, protocol)  # for the node itself

    def refused(self, why: str) -> bytes:
        return encode_reply(Error(why), 2)

    def sizes(self) -> Question[dict[int, int]]:
        return {0: (yield from self.count())}

    def page_as_asked(self, _database: int, cursor: int, _options: object) -> Question[tuple[int, list[bytes]]]:
        return self.page(cursor, PAGE_KEYS)

    def _of_redis_clients(self, *_asked: object, **_how: object) -> Question[Any]:
        raise Refused("ERR the datastore is memcached")

    tallies = matching = any_key = element_page = ignores_databases = end_script = _of_redis_clients

    # ---- keys

    def exist(self, keys: Sequence[bytes]) -> Question[list[bool | None]]:
        replies = yield Requests([items.peek(key, with_value=False) for key in keys], len(keys))
        return [{b"HD": True, b"EN": False}.get(reply[:2]) for reply in replies]

    def states(self, keys: Sequence[bytes], detail: int = 0) -> Question[dict[bytes, Held]]:
        asked = [request(b"mc:peek", key, items.line_of(b"mg", key, b"s u")) for key in keys]
        replies = yield Requests(asked, len(keys))
        sizes = [int(told[1]) if (told := ITEM_SIZE.match(reply)) else 0 for reply in replies]
        states: dict[bytes, Held] = {}
        for batch in batches_by_size(keys, sizes):
            states |= yield from self._states(batch)
        return states

    def _states(self, keys: Sequence[bytes]) -> Question[dict[bytes, Held]]:
        replies = yield Requests([items.peek(key) for key in keys], len(keys))
        found = {key: items.item_in(reply, 1) for key, reply in zip(keys, replies, strict=True)}
        return {key: Held(_digest(item), SOME_TIME_MS if item.expiry else -1) for key, item in found.items() if item}

    def value(self, key: bytes) -> Question[Value | None]:
        (reply,) = yield Requests((items.peek(key),), 1)
        if not reply.startswith((b"VA ", b"EN")):
            return None
        item = items.item_in(reply, int(self._unix_time_s()))
        return Value(item.value, item.expiry * 1000 or -1, b"%d" % item.flags) if item else Value(None, -1)

    elements = value

    def put(self, key: bytes, value: Value) -> list[bytes]:
        if value.content is None:
            return [items.put(key, None)]
        return [items.put(key, items.Item(value.content, int(value.kind), max(value.expires_ms, 0) // 1000))]


def statistics(group: bytes = b"") -> Question[dict[bytes, bytes]]:
    (reply,) = yield Requests((request(b"mc:local", b"stats%b\r\n" % group),), 1)
    if not reply.startswith(b"STAT "):
        raise DatastoreUnreachable(f"'stats': {reply[:200].decode(errors='replace').strip()}")
    return dict(re.findall(rb"STAT (\S+) (\S+)", reply))


def _digest(item: items.Item) -> int:
    return int.from_bytes(blake2b(item.value, digest_size=8, key=b"%d" % item.flags).digest(), "little") or 1
