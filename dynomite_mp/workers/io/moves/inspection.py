"""Looks at this node's datastore for a plan: whether it has keys, how many, of which size, and its memory."""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

from dynomite_mp.datastore.inspection import memcached_ids
from dynomite_mp.datastore.interface import Datastore, DatastoreTrouble, Exchange, Job
from dynomite_mp.datastore.log_stores import LOG_STORES
from dynomite_mp.membership.token import hash_key
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.log.store_link import StoreLink
from dynomite_mp.workers.io.path.request_path import RequestPath

T = TypeVar("T")

ANSWER_S: Final = 2.0
PAGE_KEYS: Final = 1000
KEYS: Final = re.compile(rb"(?m)^(?:db\d+:keys=|STAT curr_items )(\d+)")
DATABASES: Final = re.compile(rb"(?m)^db(\d+):keys=[1-9]")
NUMBERED: Final = re.compile(rb"(?m)^db([1-9]\d*):keys=(\d+)")
BYTES: Final = re.compile(rb"(?m)^(?:used_memory_dataset:|STAT bytes )(\d+)")
USED: Final = re.compile(rb"(?m)^(?:used_memory:|STAT bytes )(\d+)")
LIMIT: Final = re.compile(rb"(?m)^(?:maxmemory:|STAT limit_maxbytes )(\d+)")
IDS: Final = re.compile(rb"(?m)^(?:run_id|master_replid):(\w+)")
STATS: Final = re.compile(rb"(?m)^STAT (\S+) (\S+)")
ON_DISK: Final = b"\ndisk_takes_writes:"
NO_EVICTION: Final = re.compile(rb"maxmemory_policy:noeviction|STAT evictions off")
EVICTS_EXPIRING: Final = b"maxmemory_policy:volatile"
EXPIRING: Final = re.compile(rb"(?m)^db\d+:keys=\d+,expires=(\d+)")
DEADLINE_BYTES: Final = 48  # in the table of deadlines, which used_memory_dataset omits
SLAB_SHARE: Final = 0.8  # of memcached's memory is sure to hold items, because each has a chunk of the next size


class Contents(NamedTuple):
    sample: list[bytes]
    """Some keys of clients; none only if it has none."""
    keys: int = 0
    size_bytes: int = 0
    used_bytes: int = 0
    max_bytes: int = 0
    evicts: bool = False
    ids: tuple[str, ...] = ()
    """Together, they are those of no other server."""
    last_database: int = 0
    missing_database: int = 0
    databases: Sequence[tuple[int, int]] = ()
    kept_percent: int = 0
    """See Facts for these four."""


async def inspect(context: WorkerContext, path: RequestPath, store: Datastore) -> Contents | None:
    """None: the datastore does not answer. `store` covers all tokens."""

    def job() -> Job[Contents]:
        cursor, sample = yield from store.scan(0, PAGE_KEYS)
        while cursor and not sample:
            cursor, sample = yield from store.scan(cursor, PAGE_KEYS)
        (told,) = yield Exchange(LOG_STORES[context.config.data_store].statistics, 1)
        keys, size_bytes, used, limit = (sum(map(int, one.findall(told))) for one in (KEYS, BYTES, USED, LIMIT))
        ids = _ids_in(told, context)
        if is_memcached := told.startswith(b"STAT "):
            (told,) = yield Exchange(b"stats settings\r\n", 1)
        evicts = not NO_EVICTION.search(told)
        limit = int(limit * SLAB_SHARE) if is_memcached and not evicts else limit
        expiring = sum(map(int, EXPIRING.findall(told)))
        size_bytes += 0 if ON_DISK in told else expiring * DEADLINE_BYTES
        kept = keys - expiring if EVICTS_EXPIRING in told and sample else 0
        found = Contents(sample, 0, 0, used, limit, evicts, ids, kept_percent=100 * kept // max(keys, 1))
        if find_missing := LOG_STORES[context.config.data_store].missing_database:
            served, key_in = context.config.databases, LOG_STORES[context.config.data_store].key_in
            last = max((number for number in map(int, DATABASES.findall(told)) if number < served), default=0)
            found = found._replace(last_database=last, missing_database=(yield from find_missing(served)))
            counts = ((int(number), int(count)) for number, count in NUMBERED.findall(told) if int(number) < served)
            found = found._replace(databases=[(hash_key(context.config.hash, key_in(one)), n) for one, n in counts])
        return found._replace(keys=max(keys, len(sample)), size_bytes=size_bytes) if sample else found

    return await _run(context, path, job)


def _ids_in(told: bytes, context: WorkerContext) -> tuple[str, ...]:
    return tuple(map(bytes.decode, IDS.findall(told))) or memcached_ids(dict(STATS.findall(told)), context.config)


async def identify(context: WorkerContext, path: RequestPath) -> tuple[str, int] | None:
    """Return an id that lasts while the datastore runs, or "", and its last database with keys. None: no answer."""

    def job() -> Job[tuple[str, int]]:
        (told,) = yield Exchange(LOG_STORES[context.config.data_store].statistics, 1)
        # The master_replid of Redis changes at a backup. But a copy of a disk engine's files has the same run_id.
        ids = _ids_in(told, context)[: None if ON_DISK in told else 1]
        return " ".join(ids), max(map(int, DATABASES.findall(told)), default=0)

    return await _run(context, path, job)


async def search(
    context: WorkerContext, path: RequestPath, store: Datastore, is_wanted: Callable[[bytes], bool]
) -> bytes | None:
    """Scan all keys. Return the first wanted one, b"" if there is none, or None if the datastore does not answer."""

    def job() -> Job[bytes]:
        cursor = 0
        while True:
            cursor, keys = yield from store.scan(cursor, PAGE_KEYS)
            if (key := next(filter(is_wanted, keys), b"")) or not cursor:
                return key

    return await _run(context, path, job, is_long=True)


async def _run(
    context: WorkerContext, path: RequestPath, make: Callable[[], Job[T]], *, is_long: bool = False
) -> T | None:
    """`is_long`: the timeout applies to each exchange, and not to the whole job."""
    if context.datastore is None:
        return None
    events: asyncio.Queue[bool | list[bytes]] = asyncio.Queue()

    def note(event: bool | list[bytes]) -> None:
        events.put_nowait(event)
        path.command_path.make_way()

    link, job = StoreLink(path, context.datastore, context.dialect, note, note), make()
    try:
        async with asyncio.timeout(ANSWER_S) as deadline:
            while (event := await events.get()) is not False:
                exchange = next(job) if event is True else job.send(event)
                if is_long:
                    deadline.reschedule(asyncio.get_running_loop().time() + ANSWER_S)
                path.answers.want_turn()
                link.exchange(exchange)
    except StopIteration as end:
        result: T = end.value
        return result
    except (TimeoutError, DatastoreTrouble):
        return None
    finally:
        link.close()
    return None
