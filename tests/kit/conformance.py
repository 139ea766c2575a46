"""What the replication log needs from a datastore. A new kind of datastore, or a new engine, must pass all CHECKS.

    an atomic position     after a lost connection or a kill, the position describes the keys or says that it does not
    one time for an entry  a key that an entry has found does not expire before the entry ends
    complete values        a copy through another server loses nothing that a client can see
    eviction               a key may vanish at any replica, and never leaves a value there that the leader has not had

The checks run the jobs of datastore.interface.Datastore on real servers, without nodes.
"""

import contextlib
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dynomite_mp.datastore import managed
from dynomite_mp.datastore.interface import DatastoreTrouble, Exchange, InterruptedRecord, Job, StoreOptions
from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.datastore.memcached.keyspace import KeyPage
from dynomite_mp.enums import DataStore
from dynomite_mp.protocol.log.entries import CANCELLED, KIND, WRITES, Entry, Write, is_kept, kept_in
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.memcache.client_text import requests_in
from dynomite_mp.protocol.redis.framer import ReplyFramer
from dynomite_mp.protocol.redis.requests import request
from tests.kit.cluster import READ_WHOLE, canonical, many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import running_store
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import Resp, wait_for

FAR_MS: Final = 4_102_444_800_000
KEYS: Final = [b"key:%d" % number for number in range(20)]


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class RedisProtocol:
    """The requests and the direct reads of the checks, for the datastores that speak RESP."""

    data_store = DataStore.REDIS
    deadline_step_ms = 1
    samples: Sequence[bytes] = [
        request(*line.split())
        for line in (
            f"SET string v PXAT {FAR_MS}", "SET number 12", "RPUSH list a 1 b", "SADD set a 1", "SADD numbers 1 2",
            "ZADD zset 0.1 a inf b", "HSET hash a 1 b 2", f"PEXPIREAT hash {FAR_MS}", "PFADD counted a b",
            "HSET large " + " ".join(f"field{number} {number}" for number in range(600)),
            *(f"XADD stream {number}-1 f v" for number in range(1, 8)), "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group reader COUNT 4 STREAMS stream >", "XTRIM stream MAXLEN 5", "XDEL stream 3-1",
        )
    ]  # fmt: skip

    def __init__(self, client: Resp) -> None:
        self.client, self._framer = client, ReplyFramer()

    def exchange(self, exchange: Exchange) -> list[bytes]:
        self.client.send_raw(exchange.payload)
        replies: list[bytes] = []
        while len(replies) < exchange.replies:
            received = self.client.sock.recv(1 << 16)
            assert received, "the datastore has closed the connection"
            replies += [frame.raw for frame in self._framer.feed(received)]
        return replies

    def setting(self, key: bytes, number: int, deadline_ms: int = 0) -> bytes:
        return request("SET", key, number, *(("PXAT", deadline_ms) if deadline_ms else ()))

    def increment(self, key: bytes) -> bytes:
        return request("INCRBYFLOAT", key, 1)  # a disk store passes it to its helper server

    def read(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return many(self.client, [("GET", key) for key in keys])

    def evict(self, key: bytes) -> None:
        self.client.call("DEL", key)

    def clear(self) -> None:
        self.client.call("FLUSHALL")

    def described(self, key: bytes) -> object:
        kind, deadline = many(self.client, [("TYPE", key), ("PEXPIRETIME", key)])
        found = [kind, deadline, canonical(kind, self.client.call(READ_WHOLE[kind][0], key, *READ_WHOLE[kind][1:]))]
        if kind == b"stream":
            stream, (group,) = many(self.client, [("XINFO", "STREAM", key), ("XINFO", "GROUPS", key)])
            found += [stream[stream.index(name) + 1] for name in (b"entries-added", b"max-deleted-entry-id")]
            found += [group[group.index(name) + 1] for name in (b"pending", b"entries-read", b"lag")]
        return found


class MemcachedProtocol:
    """The same for memcached."""

    data_store = DataStore.MEMCACHE
    deadline_step_ms = 1000
    samples: Sequence[bytes] = [
        requests_in(text + b"\r\n")[0][0][0]
        for text in (b"set flagged 7 0 1\r\nv", b"set expiring 0 9050 0\r\n", b"ms IAo= 3 b\r\n\r\n\0")
    ]

    def __init__(self, client: Text) -> None:
        self.client = client

    def exchange(self, exchange: Exchange) -> list[bytes]:
        if type(exchange) is KeyPage:
            return [b"0", *self.client.listed()]
        self.client.sock.sendall(exchange.payload)
        return [self.client.reply() for _ in range(exchange.replies)]

    def setting(self, key: bytes, number: int, deadline_ms: int = 0) -> bytes:
        return requests_in(b"set %b 0 %d %d\r\n%d\r\n" % (key, deadline_ms // 1000, len(str(number)), number))[0][0][0]

    def increment(self, key: bytes) -> bytes:
        return requests_in(b"incr %b 1\r\n" % key)[0][0][0]

    def read(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return list(map(self.client.get(keys).get, keys))

    def evict(self, key: bytes) -> None:
        self.client.call(b"delete " + key)

    def clear(self) -> None:
        self.client.call(b"flush_all")

    def described(self, key: bytes) -> object:
        line = b"mg IAo= b" if b" " in key else b"mg " + key
        return self.client.call(line + b" f v"), int(self.client.call(line + b" t")[4:]) // 100


@dataclass
class Server:
    """A running datastore. `crash` kills it and starts it again."""

    connect: Callable[[], RedisProtocol | MemcachedProtocol]
    crash: Callable[[], object] | None = None


@contextlib.contextmanager
def running_server(kind: str, directory: Path) -> Iterator[Server]:
    """`kind` is redis, valkey, memcached or a disk engine."""
    if kind == "memcached":
        with BareMemcached() as cache:
            yield Server(lambda: MemcachedProtocol(cache.connect()), lambda: (cache.kill(), cache.start()))
    elif kind in ("redis", "valkey"):  # tests/e2e/recovery kills these, because a node checks their files
        with BareStore(binary=managed.bundled_binary() if kind == "valkey" else None) as bare:
            yield Server(lambda: RedisProtocol(Resp(bare.host, bare.port, 30)))
    else:
        with running_store(kind, directory) as store:
            yield Server(lambda: RedisProtocol(store.connect()), store.crash)


class Replica:
    """One connection of a replica. `direct` is another client of its datastore."""

    def __init__(self, stack: contextlib.ExitStack, server: Server, *, is_cleared: bool = False) -> None:
        self.line, self.direct = server.connect(), server.connect()
        for one in (self.line, self.direct):
            stack.callback(one.client.close)
        if is_cleared:
            self.direct.clear()
        options = StoreOptions(secret=b"%d" % time.monotonic_ns(), is_only_shard=True, clock_ms=now_ms)
        self.store = LOG_STORES[self.line.data_store].datastore("shard", lambda key: key != b"foreign", options)
        self.record = self.run(self.store.open())

    def run(self, job: Job[Any]) -> Any:
        replies = None
        try:
            while True:
                replies = self.line.exchange(job.send(replies))
        except StopIteration as end:
            return end.value

    def lead(self, commands: Sequence[bytes], record: bytes = b"record") -> Entry:
        executor = self.store.executor()
        works = [executor.prepare(command, 2, now_ms()) for command in commands]
        executed = self.run(executor.run(works, record, now_ms))
        operations = [(0, 0, 0, work.reply, work.writes, 0) for work in works]
        return Entry(1, 1, 0, operations, list(executed.keys), executed.present, executed.absent)

    def follow(self, entry: Entry, leader: "Replica") -> None:
        """Apply an entry, and reload the keys for which that has failed."""
        self.copy(list(self.run(self.store.apply([entry], (), b"record", False)).dirty), leader)

    def copy(self, keys: Sequence[bytes], source: "Replica", *, as_page: bool = False) -> None:
        read = source.store.page_values if as_page else source.store.values
        for is_portable in (False, True):
            keys = keys and self._put(source.run(read(keys, is_portable, now_ms())))
        assert not keys, f"the datastore refuses {keys}"

    def _put(self, writes: Sequence[Write]) -> list[bytes]:
        entry = Entry(1, 1, 0, [(0, 0, 0, None, writes, 0)])
        return list(self.run(self.store.apply([entry], (), b"record", False)).dirty)

    def keys(self) -> list[bytes]:
        cursor, found = self.run(self.store.scan(0, 7))
        while cursor:
            cursor, page = self.run(self.store.scan(cursor, 7))
            found += page
        return sorted(set(found))


Connect = Callable[..., Replica]


def position_is_atomic_when_a_connection_ends(connect: Connect, server: Server, _other: Server) -> None:
    for share in (0.1, 0.5, 0.9, 0.99, 1):
        old = connect(server, is_cleared=True)
        assert old.record is None
        old.lead([old.direct.setting(key, 1) for key in KEYS], b"1")
        executor = old.store.executor()
        works = [executor.prepare(old.direct.increment(key), 2, now_ms()) for key in KEYS]
        payload, sock = next(executor.run(works, b"2", now_ms)).payload, old.line.client.sock
        sock.sendall(payload[: int(share * len(payload))])
        sock.shutdown(socket.SHUT_WR)
        while sock.recv(1 << 16):
            pass
        new = connect(server)
        is_exact = new.direct.read(KEYS) == [new.record] * len(KEYS)
        assert is_exact or (new.record == b"2" and isinstance(new.record, InterruptedRecord)), (share, new.record)


def position_is_atomic_when_the_datastore_is_killed(connect: Connect, server: Server, _other: Server) -> None:
    old = connect(server, is_cleared=True)
    old.lead([old.direct.setting(key, 1) for key in KEYS], b"1")
    old.lead([old.direct.increment(key) for key in KEYS], b"2")
    if server.crash is not None:
        server.crash()
    new = connect(server)
    assert new.direct.read(KEYS) == [new.record] * len(KEYS) and new.record in (None, b"2")


def an_earlier_connection_cannot_write_unnoticed(connect: Connect, server: Server, _other: Server) -> None:
    old = connect(server, is_cleared=True)
    old.lead([old.direct.setting(b"k", 1)], b"1")
    new = connect(server)
    new.lead([new.direct.setting(b"k", 2)], b"2")
    with contextlib.suppress(DatastoreTrouble):
        old.lead([old.direct.setting(b"k", 3)], b"3")
    last = connect(server)
    assert last.record is None or (last.record, last.direct.read([b"k"])) == (b"2", [b"2"])


def an_entry_has_one_time(connect: Connect, server: Server, _other: Server) -> None:
    """A key that expired between the entry's probe and its write would stay, without a deadline."""
    leader = connect(server, is_cleared=True)
    step_ms, created = leader.direct.deadline_step_ms, set[bytes]()
    keys = [b"brief:%d" % number for number in range(200)]
    for turn in range(10 if step_ms == 1 else 1):
        own, begun_ms = [b"%b:%d" % (key, turn) for key in keys], now_ms()
        leader.lead([leader.direct.setting(key, 1, begun_ms + step_ms + at // 2) for at, key in enumerate(own)])
        created.update(leader.lead([leader.direct.increment(key) for key in own]).absent)
        wait_for(lambda own=own: _held(leader, own) <= created, 10, "the keys to expire")


def _held(replica: Replica, keys: Sequence[bytes]) -> set[bytes]:
    return {key for key, value in zip(keys, replica.direct.read(keys), strict=True) if value}


def values_are_complete(connect: Connect, server: Server, other: Server) -> None:
    for source, target, as_page in ((server, other, True), (other, server, False)):
        giving, taking = connect(source, is_cleared=True), connect(target, is_cleared=True)
        keys = sorted(giving.lead(giving.direct.samples).keys)
        giving.lead([giving.direct.setting(b"foreign", 1)])
        taking.lead([taking.direct.setting(key, 0) for key in (b"stale", keys[-1]) if b" " not in key])
        assert giving.keys() == keys
        taking.copy([*keys, b"stale"], giving, as_page=as_page)
        assert taking.keys() == keys
        for key in keys:
            assert taking.direct.described(key) == giving.direct.described(key), key


def eviction_leaves_no_wrong_value(connect: Connect, server: Server, other: Server) -> None:
    for first, second in ((server, other), (other, server)):
        leader, follower = connect(first, is_cleared=True), connect(second, is_cleared=True)
        follower.follow(leader.lead([leader.direct.setting(key, 5, FAR_MS // 2) for key in KEYS[:3]]), leader)
        leader.direct.evict(KEYS[0])
        follower.direct.evict(KEYS[1])
        follower.follow(leader.lead([leader.direct.increment(key) for key in KEYS[:3]]), leader)
        assert follower.direct.read(KEYS[:3]) == leader.direct.read(KEYS[:3])
        assert leader.direct.read(KEYS[1:3]) == [b"6", b"6"]


def a_write_that_is_kept_for_a_hand_over_is_logged_and_not_executed(
    connect: Connect, server: Server, other: Server
) -> None:
    leader, follower = connect(server, is_cleared=True), connect(other, is_cleared=True)
    kept = pack(leader.lead([leader.direct.setting(b"k", 1)]).operations[0][WRITES])
    follower.follow(leader.lead([leader.direct.setting(b"k", 2)]), leader)
    executor = leader.store.executor()
    work = executor.prepare_writes([(CANCELLED, 0, (), b"", kept, 0)])
    leader.run(executor.run([work], b"record", now_ms))
    assert [kept_in(write) for write in work.writes if is_kept(write)] == [kept]
    rules = leader.store.conflicts()
    for write in work.writes:
        if write[KIND] != CANCELLED:  # a leader of release 0.3.0 sends it to the other datacenters
            assert (rules.label(write), rules.merge(1, write, 0, now_ms())) == ("", [])
    follower.follow(Entry(1, 1, 0, [(0, 0, 0, b"", work.writes, 0)]), leader)
    assert leader.direct.read([b"k"]) == follower.direct.read([b"k"]) == [b"2"]


CHECKS: Final = (
    position_is_atomic_when_a_connection_ends, position_is_atomic_when_the_datastore_is_killed,
    an_earlier_connection_cannot_write_unnoticed, an_entry_has_one_time, values_are_complete,
    eviction_leaves_no_wrong_value, a_write_that_is_kept_for_a_hand_over_is_logged_and_not_executed,
)  # fmt: skip


@contextlib.contextmanager
def checking(kind: str, directory: Path) -> Iterator[Callable[[Callable[..., None]], None]]:
    """Start a datastore of this kind and a peer for it. Yield a function that runs one of CHECKS."""
    peer = {"memcached": "memcached", "redis": "valkey"}.get(kind, "redis")
    with running_server(kind, directory) as server, running_server(peer, directory) as other:

        def run(check: Callable[..., None]) -> None:
            with contextlib.ExitStack() as stack:
                check(lambda one, **how: Replica(stack, one, **how), server, other)

        yield run
