"""The queries with which monitoring inspects a datastore: its usage, its slow commands, and the sizes of its keys.

None of them changes a key or counts as an access to it. Only Redis and Valkey have slow commands and key sizes.
"""

import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynomite_mp.config.reading import Config
from dynomite_mp.datastore.memcached.dialect import statistics
from dynomite_mp.datastore.question import Question
from dynomite_mp.datastore.redis.asking import ask_all, ask_info, ask_one
from dynomite_mp.enums import DataStore
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.databases import unaddressed
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.requests import request

KEYSPACE: Final = re.compile(rb"keys=(\d+),expires=(\d+)")
REFUSALS: Final = {
    (b"loading", b"1"): "it is loading its data",
    (b"role", b"slave"): "it is a read-only replica of another server",
    (b"aof_last_write_status", b"err"): "it cannot write its append-only file",
    (b"disk_takes_writes", b"0"): "it cannot write to its disk",
}


@dataclass(frozen=True, slots=True)
class Usage:
    """The state of a datastore. A figure that it does not report is 0."""

    used_bytes: int = 0
    max_bytes: int = 0
    machine_bytes: int = 0
    evicts: bool = False
    keys: int = 0
    evicted_keys: int = 0
    expired_keys: int = 0
    hits: int = 0
    misses: int = 0
    refusal: str = ""
    """Why it takes no writes, apart from its memory limit."""
    ids: tuple[str, ...] = ()
    """Identify this server only, or also its replicas."""


class SlowEntry(NamedTuple):
    at_s: int
    duration_us: int
    command: str
    key: bytes
    """The first key, if there is one. The other arguments may be values or passwords, so they are left out."""


class KeySize(NamedTuple):
    size_bytes: int
    database: int
    key: bytes
    kind: str


def _redis_usage(_config: Config) -> Question[Usage]:
    info = yield from ask_info("default")
    databases = [KEYSPACE.match(value) for name, value in info.items() if re.fullmatch(rb"db\d+", name)]

    def number(name: bytes) -> int:
        return int(info[name]) if info.get(name, b"").isdigit() else 0

    return Usage(
        used_bytes=number(b"used_memory") - number(b"mem_not_counted_for_evict"),
        max_bytes=number(b"maxmemory"),
        machine_bytes=number(b"total_system_memory"),
        evicts=number(b"maxmemory") > 0 and info.get(b"maxmemory_policy") != b"noeviction",
        keys=sum(int(found[1]) for found in databases if found),
        evicted_keys=number(b"evicted_keys"),
        expired_keys=number(b"expired_keys"),
        hits=number(b"keyspace_hits"),
        misses=number(b"keyspace_misses"),
        refusal=next((why for (name, value), why in REFUSALS.items() if info.get(name) == value), ""),
        ids=tuple(info[name].decode(errors="replace") for name in (b"run_id", b"master_replid") if info.get(name)),
    )


def memcached_ids(told: Mapping[bytes, bytes], config: Config) -> tuple[str, ...]:
    """Return what tells a memcached under `servers` from others, given its `stats`.

    memcached has no id, and servers in containers may have the same pid and start time. So the address counts too.
    """
    if config.datastore is None or not {b"pid", b"time", b"uptime"} <= told.keys():
        return ()
    address = config.datastore.address
    is_local = address.path or address.host in ("localhost", "::1") or address.host.startswith("127.")
    place = f"{socket.gethostname() if is_local else address.host} {address.path or address.port}"
    return (f"{place} {int(told[b'pid'])} {int(told[b'time']) - int(told[b'uptime'])}",)


def _memcache_usage(config: Config) -> Question[Usage]:
    told = yield from statistics()
    return Usage(
        used_bytes=int(told.get(b"bytes", 0)),
        max_bytes=int(told.get(b"limit_maxbytes", 0)),
        evicts=True,
        keys=int(told.get(b"curr_items", 0)),
        evicted_keys=int(told.get(b"evictions", 0)),
        expired_keys=int(told.get(b"reclaimed", 0)),
        hits=int(told.get(b"get_hits", 0)),
        misses=int(told.get(b"get_misses", 0)),
        ids=memcached_ids(told, config),
    )


USAGE: Final[Mapping[DataStore, Callable[[Config], Question[Usage]]]] = {
    DataStore.REDIS: _redis_usage,
    DataStore.MEMCACHE: _memcache_usage,
}


def slow_entries(most: int) -> Question[list[SlowEntry]]:
    """Return the newest entries of the slow log."""
    entries = []
    for _, at_s, duration_us, words, *_ in (yield from ask_one("SLOWLOG", "GET", most)):
        row = command_of(words)
        keys = frame_keys(request(*words)).keys if row and row.key_spec != "none" else []
        key = next((key for key in keys if not key.startswith(RESERVED)), b"")
        entries.append(SlowEntry(at_s, duration_us, row.name.replace("|", " ") if row else "unknown", key))
    return entries


def key_sizes(names: Sequence[bytes], above_bytes: int, most: int) -> Question[list[KeySize]]:
    """Return the largest of these keys that take more than `above_bytes`. The names are those of `Dialect.page`."""
    sizes = yield from ask_all([("MEMORY", "USAGE", name) for name in names])
    pairs = [(size, name) for size, name in zip(sizes, names, strict=True) if isinstance(size, int)]
    largest = sorted(((size, name) for size, name in pairs if size > above_bytes), reverse=True)[:most]
    kinds = yield from ask_all([("TYPE", name) for _, name in largest])
    found = []
    for (size, name), kind in zip(largest, kinds, strict=True):
        database, plain = unaddressed(request("TYPE", name))
        if isinstance(kind, bytes) and kind != b"none":
            found.append(KeySize(size, database, frame_keys(plain).keys[0], kind.decode(errors="replace")))
    return found
