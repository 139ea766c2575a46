"""A simulated Redis for the replication log: transactions, WATCH, SCAN in pages, and the script that releases a lock.

Its keys and their commands are those of the simulator of whole nodes.
"""

import copy
import zlib

import hiredis
import msgpack

from dynomite_mp.datastore.position_chain import PositionChain
from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.protocol.redis.script_notes import name_of
from tests.kit.operations import RELEASE
from tests.sim.log.field_commands import FIELD_COMMANDS, expiring_hashes
from tests.sim.log.store_commands import OK, Keys, Unsupported, array, bulk, number

PAGE_KEYS = 7


class Connection:
    def __init__(self):
        self.queued = None
        self.watched = {}
        self.is_open = True


class Store:
    def __init__(self):
        self.keys = Keys()
        self.evicts = False
        self.evicted = 0
        self.touched = []
        self.states = None  # a list gets a snapshot after each transaction that stores a record
        self._versions = {}
        self._scripts = set()

    def snapshot(self):
        return copy.deepcopy(self.keys)

    def evict(self, key):
        self.keys.delete(key)
        self.evicted += 1
        self._versions[key] = self._versions.get(key, 0) + 1

    def serve(self, connection, payload, now_ms):
        reader = hiredis.Reader()
        reader.feed(payload)
        replies = []
        while (words := reader.gets()) is not False:
            replies.append(self._answer(connection, words, now_ms))
        return replies

    def _answer(self, connection, words, now_ms):
        name = words[0].upper()
        if name == b"EXEC":
            queued, connection.queued = connection.queued, None
            watched, connection.watched = connection.watched, {}
            if any(self._versions.get(key, 0) != version for key, version in watched.items()):
                return b"*-1\r\n"
            replies = [self.execute(one, now_ms) for one in queued]
            if self.states is not None and queued and queued[-1][0] == b"SET":
                self.states.append(self.snapshot())
            return b"*%d\r\n" % len(queued) + b"".join(replies)
        if name == b"DISCARD":
            connection.queued, connection.watched = None, {}
            return OK
        if connection.queued is not None:
            connection.queued.append(words)
            return b"+QUEUED\r\n"
        if name == b"MULTI":
            connection.queued = []
        elif name == b"WATCH":
            connection.watched.setdefault(words[1], self._versions.get(words[1], 0))
        elif name == b"UNWATCH":
            connection.watched = {}
        else:
            return self.execute(words, now_ms)
        return OK

    def execute(self, words, now_ms):
        name, keys = words[0].upper(), self.keys
        keys.now_ms = now_ms
        if name == b"PING":
            return b"+PONG\r\n"
        if name == b"TIME":
            return array([b"%d" % (now_ms // 1000), b"0"])
        if name == b"MEMORY":
            return number(len(repr(keys.get(words[2]))))
        if name == b"TOUCH":
            self.touched.append(words[1])
            return number(int(keys.get(words[1]) is not None))
        if keys.has_field_deadlines and name in FIELD_COMMANDS:
            return keys.execute(words, now_ms, 2)
        if keys.has_field_deadlines and words == [b"INFO", b"keyspace"]:
            return bulk(b"#\r\ndb0:subexpiry=%d\r\n" % expiring_hashes(keys))
        if name == b"HPEXPIRETIME" and isinstance(keys.get(words[1]), dict):  # its DUMP looks as if fields expired
            return b"*%d\r\n%b" % (len(words[4:]), number(-1) * len(words[4:]))
        if name in (b"CONFIG", b"FUNCTION", b"HPTTL", b"HPEXPIRETIME"):
            return b"-ERR unknown command\r\n"
        if name == b"HMGET":
            values = [self.execute([b"HGET", words[1], field], keys.now_ms) for field in words[2:]]
            return b"*%d\r\n%b" % (len(values), b"".join(values))
        if name == b"INFO" and words[1] == b"stats":
            return bulk(b"#\r\nevicted_keys:%d\r\n" % self.evicted)
        if name == b"INFO":
            return bulk(b"#\r\nmaxmemory:9\r\nmaxmemory_policy:allkeys-lru\r\n" if self.evicts else b"#\r\n")
        if name == b"SCAN":
            return self._scan(int(words[1]))
        if name in (b"EVAL", b"EVALSHA"):
            return self._release(words)
        if name == b"SET" and words[1].startswith(b"\xff"):
            if before := keys.values.get(words[1]):
                chain = PositionChain()
                assert all(chain.accepts(words[1], one) for one in (before, words[2])), "a record has a wrong link"
            self._versions[words[1]] = self._versions.get(words[1], 0) + 1
        return keys.execute(words, now_ms, 2)

    def _scan(self, cursor):
        """As in Redis, a key that exists throughout comes at least once, and a new one may not come."""
        found = sorted((zlib.crc32(key) + 1, key) for key in list(self.keys.values) if self.keys.get(key) is not None)
        found = [one for one in found if one[0] >= cursor]
        after = found[PAGE_KEYS][0] if len(found) > PAGE_KEYS else 0
        return b"*2\r\n" + bulk(b"%d" % after) + array([key for _, key in found[:PAGE_KEYS]])

    def _release(self, words):
        if RELEASE in words[1]:
            self._scripts.add(name_of(words[1]))
        elif words[1] not in self._scripts:
            raise Unsupported(f"the script {words[1]!r}")
        key, token = words[3:]
        is_held = self.keys.get(key) == token and self.keys.delete(key)
        notes = msgpack.packb([b"DEL", key]) + msgpack.packb(1) if is_held else b""
        return b"*2\r\n" + bulk(notes) + number(int(is_held))


class SimulatedRedis(RedisStore):
    def exceed(self, keys, most_bytes):
        """No simulated value reaches the default limit, so only a test with a lower one measures them."""
        return most_bytes < 16 << 20 and (yield from super().exceed(keys, most_bytes))

    def for_any_version(self, write):
        """The simulator's DUMP is no RDB, and has only one version."""
        return write if self.is_dump(write) else super().for_any_version(write)
