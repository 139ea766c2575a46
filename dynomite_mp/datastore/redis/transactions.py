"""A replica's transactions with Redis: its writes and its record together, or neither.

    WATCH record                                     fences off an earlier connection, and notices a flush
    MULTI, commands .., SET record, EXEC, WATCH record

A full Redis (maxmemory, noeviction) refuses every command inside MULTI, even DEL. A replica must go on nevertheless: a
follower has to apply what the leader accepted, and a leader has to let clients free memory. `force` runs commands in a
script that has written before, which Redis lets finish whatever it allocates.

Invariant: a record that another client has flushed is not stored again. A refused EXEC ends the WATCH without its
result, so the record is read behind it. A script has no WATCH, so it compares the record; see fence.py.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import MANY_COMMANDS, BeforeMany, DatastoreTrouble, Exchange, Job
from dynomite_mp.datastore.redis.existing_databases import ExistingDatabases, Step, with_refusals
from dynomite_mp.datastore.redis.fence import DELETE_OTHER_RECORD, REQUIRE_RECORD, Fence
from dynomite_mp.datastore.redis.older_streams import for_redis_6
from dynomite_mp.datastore.redis.own_clock import TIME, OwnClock
from dynomite_mp.datastore.redis.pieces import RESTORE_JOINED
from dynomite_mp.datastore.redis.script_journal import link_to
from dynomite_mp.datastore.redis.steps import Steps, as_steps, elements_in, in_turn
from dynomite_mp.errors import Fate
from dynomite_mp.protocol.log.entries import COMMAND, RESERVED, Write
from dynomite_mp.protocol.log.slices import Strings, as_strings
from dynomite_mp.protocol.redis.framer import frame_requests
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import NULLS, elements_of, text_of
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_notes import calls_in

MULTI, EXEC, PING = request(b"MULTI"), request(b"EXEC"), request(b"PING")
HEADS: Final = {
    **dict.fromkeys((b"del", b"unlink", b"mset"), 1),
    **dict.fromkeys((b"sadd", b"srem", b"hset", b"hmset", b"hdel", b"zadd", b"zrem", b"geoadd", b"pfadd", b"xdel"), 2),
    **dict.fromkeys((b"lpush", b"rpush", b"lpushx", b"rpushx"), 2),
    b"xack": 3,
}
# A script cannot call EVAL, so this one contains the script that ends a value's pieces. A call takes fewer than
# 8,000 arguments, so a longer command is divided behind its HEADS.
FORCE: Final = b"""
local function restore_joined(KEYS, ARGV) %b end
local HEADS = {%b}
local function in_parts(name, first, last)
  local rest, total = first + HEADS[name], 0
  while (name == 'zadd' or name == 'geoadd') and not tonumber(ARGV[rest]) do rest = rest + 1 end
  for from = rest, last, 6000 do
    local words = {unpack(ARGV, first, rest - 1)}
    for at = from, math.min(from + 5999, last) do words[#words + 1] = ARGV[at] end
    local reply = redis.pcall(unpack(words))
    if type(reply) == 'table' and reply.err then return reply end
    total = (type(reply) == 'number' and not name:find('push')) and total + reply or reply
  end
  return name == 'pfadd' and math.min(total, 1) or total
end
local function run(first, last)
  if last - first > 7000 and HEADS[ARGV[first]:lower()] then return in_parts(ARGV[first]:lower(), first, last) end
  if ARGV[first] == 'EVAL' and ARGV[first + 1] == [=[%b]=] then
    return restore_joined({ARGV[last - 1]}, {ARGV[last]})
  end
  return redis.pcall(unpack(ARGV, first, last))
end
redis.call('DEL', KEYS[1])
local at, replies = 1, {}
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  local done, reply = pcall(run, at + 1, at + count)
  replies[#replies + 1] = done and reply or (not done and {err = 'ERR too many arguments'})
  at = at + count + 1
end
return replies""" % (
    RESTORE_JOINED.replace(b"redis.call", b"redis.pcall"),
    b",".join([b"%b=%d" % one for one in HEADS.items()]),
    RESTORE_JOINED,
)
TOO_LONG: Final = b"-ERR too many arguments\r\n"
UNUSED_KEY: Final = RESERVED + b"unused"
FULL_CHECKS: Final = 10
FLUSHES: Final = re.compile(rb"cmdstat_(?:flushall|flushdb|swapdb):calls=(\d+)")
EVICTIONS: Final = re.compile(rb"\nevicted_keys:(\d+)")
FLUSHING: Final = re.compile(rb"\*\d\r\n\$\d\r\n(?:flushall|flushdb|swapdb)\r", re.IGNORECASE)
SCRIPT: Final = re.compile(rb"\*\d+\r\n\$\d\r\nEVAL")
NOTE_BYTES_LEAST: Final = 8  # of one call in a script's reply
EXCHANGE_BYTES: Final = 8 << 20


class Counts(NamedTuple):
    """The datastore's statistics that can explain a missing position."""

    evictions: int
    flushes: int


class Full(Exception):
    """The datastore is out of memory, and has executed nothing."""


class Rejected(Exception):
    """The datastore does not take these steps, by their index, and has executed nothing."""

    def __init__(self, replies: dict[int, bytes]) -> None:
        self.replies = replies


def trouble(reply: bytes) -> DatastoreTrouble:
    said = reply[1:].partition(b"\r\n")[0].decode(errors="replace")
    return DatastoreTrouble(f"the datastore answers {said!r}", "see its log")


class Transactions:
    """Of one connection, which has database 0 selected between two exchanges."""

    def __init__(self, shard: str, own_clock: OwnClock, fence: Fence) -> None:
        self._fence = fence
        self._own_clock = own_clock
        self.key = RESERVED + shard.encode()
        self._watch = request(b"WATCH", self.key)
        self._end = EXEC + self._watch
        self.reset()
        self._record: bytes | None = None  # the last one that was stored
        self._has_record = False  # the datastore had one when this connection last read or stored it
        self.is_redis_6 = False
        self.evicts = False
        self.is_full = False
        self.may_journal = False
        self.rewrites_fields = False  # see field_rewrites.py
        self.full_checks = 0  # for so many checks after a refusal, it does not count as having room
        self.has_successor = False
        self.evicts_record = False  # a policy for keys with deadlines cannot
        # Of evictions and of flushes, from before the record was last seen. None: the datastore cannot evict.
        self._counts: Counts | None = None

    def reset(self) -> None:
        """Takes note of a new connection."""
        self._protocol, self._databases = 2, ExistingDatabases()
        self._tried = 1  # a bit for each database that exists

    def read_record(self) -> Job[bytes | None]:
        get = request(b"UNWATCH") + self._watch + request(b"GET", self.key)
        _, watched, record = yield Exchange(get, 3)
        if _has_failed(watched) or _has_failed(record):
            raise trouble(watched if _has_failed(watched) else record)
        self._has_record = record not in NULLS
        return text_of(record) if self._has_record else None

    def link(self) -> bytes:
        return link_to(self._record) if self._record else b""

    def pause(self) -> Job[None]:
        yield Exchange(PING, 1)

    def announce(self, commands: int) -> Job[None]:
        """Pause before the job handles many commands, so that the other nodes can be told to wait."""
        if commands > MANY_COMMANDS:
            exchange = BeforeMany(PING, 1)
            exchange.commands = commands
            yield exchange

    def together(
        self, steps: Sequence[Step], record: bytes | None, protocol: int = 0, is_stored: bool = False,
        is_timed: bool = False,
    ) -> Job[Strings]:  # fmt: skip
        """One reply for each step. `is_stored`: a step stores the record. `is_timed`: the datastore's clock is checked
        behind it. Raises Full or Rejected."""
        sent = as_steps(steps)
        missing: Sequence[int] = ()
        if self.is_redis_6 or sent.databases() & ~self._tried:
            steps, missing = yield from self._screened(sent)
            sent = as_steps(self._fitted(steps))
        tail = self._storing(record, b"NX" if is_stored else b"") + self._end
        tail_count = (3 if record else 2) + is_timed
        tail, before_ms = (tail + TIME, self._own_clock.clock_ms()) if is_timed else (tail, 0)
        while True:
            if protocol and protocol != self._protocol:
                yield from self._speak(protocol)
            if sent.size_bytes <= EXCHANGE_BYTES:
                payload, count, selects = in_turn(sent, MULTI, tail)
                replies = yield Exchange(payload, 1 + count + tail_count)
            else:
                replies, selects = yield from self._queue_in_parts(list(sent))
                replies += yield Exchange(tail, tail_count)
            if is_timed:
                self._own_clock.check(replies.pop(), before_ms)
            if replies[-2] not in NULLS:
                break
            yield from self._require_eviction()
            if record is None:
                yield from self._store_again()
        if _has_failed(replies[-2]):
            if self._has_record and (self._record or b"") not in ((yield from self.read_record()) or b""):
                yield from self._require_eviction()
                yield from self._store_again()
            raise _why_not(_without(replies[1:-2], selects), replies[-2], len(steps))
        return self._results(replies[-2], record, selects, missing)

    def _results(self, reply: bytes, record: bytes | None, selects: list[int], missing: Sequence[int]) -> Strings:
        results = elements_in(reply)
        count = len(results) - bool(record)
        for at in [*selects, count] if record else selects:
            if _has_failed(results.string(at)):
                raise trouble(results.string(at))
        if record:
            self.is_full, self._record, self._has_record = False, record, True
        results = results.part(0, count)
        if selects:
            results = as_strings(_without(list(results), selects))
        return as_strings(with_refusals(list(results), missing)) if missing else results

    def _queue_in_parts(self, steps: Sequence[Step]) -> Job[tuple[list[bytes], list[int]]]:
        """Begin a transaction in several exchanges, so that the io worker copies only one of them in each turn. Return
        the replies, and the places of the SELECTs among the commands."""
        replies, selects = (yield Exchange(MULTI, 1)), list[int]()
        if _has_failed(replies[0]):
            raise trouble(replies[0])
        start = size_bytes = 0
        for end, (_, command) in enumerate(steps, 1):
            size_bytes += len(command)
            if size_bytes >= EXCHANGE_BYTES or end == len(steps):
                payload, count, own = in_turn(as_steps(steps[start:end]), b"", b"")
                selects += [len(replies) - 1 + at for at in own]
                replies += yield Exchange(payload, count)
                start, size_bytes = end, 0
        return replies, selects

    def verify(self) -> Job[None]:
        """Verify that no other client has touched the record. An evicted one is stored again."""
        _, result, _ = yield Exchange(MULTI + self._end, 3)
        if result in NULLS:
            yield from self._require_eviction()
            yield from self._store_again()
        elif _has_failed(result):
            raise trouble(result)

    def check(self, can_evict: bool) -> Job[bool]:
        """Verify the record, and return whether keys were evicted since the last check that saw it."""
        before, counts = self._counts, (yield from self._read_counts()) if can_evict else None
        yield from self.verify()
        if counts != before and self._record is not None:
            (found,) = yield Exchange(request(b"EXISTS", self.key), 1)
            if found == b":0\r\n":  # WATCH does not report an eviction that came before it
                yield from self._require_eviction()
                yield from self._store_again()
                return True
        self._counts = counts
        return before is not None and counts is not None and counts.evictions not in (0, before.evictions)

    def _require_eviction(self) -> Job[None]:
        """Raise unless the record is gone and an eviction explains that. Otherwise the keys may be flushed.

        The counts decide, because CONFIG SET can turn eviction on and off again between two checks.
        """
        stored = b"" if self._counts is None else (yield from self.read_record())
        if self._counts is not None and stored is None:
            evictions, flushes = yield from self._read_counts()
            (memory,) = yield Exchange(request(b"INFO", b"memory"), 1)
            is_spared = b"maxmemory_policy:volatile" in memory and not self.evicts_record
            if evictions not in (0, self._counts.evictions) and flushes == self._counts.flushes and not is_spared:
                self.evicts |= b"\nmaxmemory:0\r" not in memory  # otherwise the next check leads to a reload
                return
        raise DatastoreTrouble("another client has changed or deleted the stored position")

    def _store_again(self) -> Job[None]:
        if self._record is not None:
            _, reply, _ = yield Exchange(request(b"UNWATCH") + self._storing(self._record) + self._watch, 3)
            self._has_record = not _has_failed(reply)

    def first_record(self, can_evict: bool) -> Job[bytes | None]:
        """Read the record on a new connection."""
        self._counts = (yield from self._read_counts()) if can_evict else None
        self._record = yield from self.read_record()
        return self._record

    def note_flushes(self, writes: Iterable[Write]) -> None:
        """Count the flushes among writes that this connection has executed, so that only those of others stand out."""
        if self._counts is not None:
            flushes = sum(bool(FLUSHING.match(one[COMMAND])) for one in writes)
            self._counts = Counts(self._counts.evictions, self._counts.flushes + flushes)

    def _read_counts(self) -> Job[Counts]:
        statistics, calls = yield Exchange(request(b"INFO", b"stats") + request(b"INFO", b"commandstats"), 2)
        return Counts(sum(map(int, EVICTIONS.findall(statistics))), sum(map(int, FLUSHES.findall(calls))))

    def attempt(
        self, steps: Sequence[Step], record: bytes | None, protocol: int, is_stored: bool
    ) -> Job[tuple[Strings | None, dict[int, bytes]]]:
        """The same for the executor. Returns the replies, or None and the refusals; without any, it is full."""
        if len(steps) > MANY_COMMANDS:
            yield from self.announce(len(steps))
        try:
            replies = yield from self.together(steps, record, protocol, is_stored, self._own_clock.is_read)
        except Rejected as rejection:
            return None, rejection.replies
        except Full:
            self.full_checks = FULL_CHECKS
            if self.has_successor:
                raise DatastoreTrouble("its datastore is out of memory, so a replica with room takes over") from None
            return None, {}
        if replies.size_bytes > MANY_COMMANDS * NOTE_BYTES_LEAST:
            of_scripts = (reply for (_, asked), reply in zip(steps, replies, strict=True) if SCRIPT.match(asked))
            yield from self.announce(len(steps) + sum(map(calls_in, of_scripts)))
        return replies, {}

    def one_by_one(self, steps: Sequence[Step], protocol: int = 0) -> Job[list[bytes]]:
        """The same without a transaction and without a record."""
        sent, missing = yield from self._screened(steps)
        payload, count, selects = in_turn(sent, b"", b"")
        yield from self._speak(protocol)
        return with_refusals(_without((yield Exchange(payload, count)), selects), missing) if count else []

    def write_one_by_one(self, steps: Sequence[Step], protocol: int) -> Job[list[bytes]]:
        """The same for writes, which must follow a `forced` record."""
        yield from self._fence.name_connection()
        guard = 0, request(b"EVAL", DELETE_OTHER_RECORD, 1, self.key, self._record or b"")
        return (yield from self.one_by_one([guard, *steps, guard], protocol))[1:-1]

    def forced(self, steps: Sequence[Step], record: bytes | None, may_flush: bool = False) -> Job[list[bytes]]:
        """The same as one script, which also runs when the datastore is full. `may_flush`: the writes before it
        may have removed the record."""
        steps, missing = yield from self._screened(steps)
        self.is_full, self.full_checks = True, FULL_CHECKS
        commands, _, selects = in_turn(as_steps(self._fitted(steps)), b"", self._storing(record))
        yield from self._speak(2)
        while True:
            expected = self._record or b"", int(may_flush or not self._has_record)
            script = request(b"EVAL", REQUIRE_RECORD + FORCE, 2, UNUSED_KEY, self.key, *_arguments(commands), *expected)
            _, reply, _ = yield Exchange(request(b"UNWATCH") + script + self._watch, 3)
            if reply not in NULLS:
                break
            yield from self._require_eviction()
        if _has_failed(reply):
            raise trouble(reply)
        results = elements_of(reply)
        if record and _has_failed(results[-1]):
            raise trouble(results[-1])
        if record:
            self._record, self._has_record = record, True
        return with_refusals(_without(results, selects)[: len(steps)], missing)

    def _screened(self, steps: Sequence[Step]) -> Job[tuple[Steps, Sequence[int]]]:
        """Return the steps to send, and the places of those whose databases do not exist."""
        sent = as_steps(steps)
        if not sent.databases() & ~self._tried:
            return sent, ()
        steps, missing = yield from self._databases.screened(list(sent))
        sent = as_steps(steps)
        self._tried |= sent.databases()
        return sent, missing

    def _fitted(self, steps: Sequence[Step]) -> Sequence[Step]:
        return [(database, for_redis_6(command)) for database, command in steps] if self.is_redis_6 else steps

    def _speak(self, protocol: int) -> Job[None]:
        if protocol and protocol != self._protocol:
            (reply,) = yield Exchange(request(b"HELLO", protocol), 1)
            if _has_failed(reply):
                raise trouble(reply)
            self._protocol = protocol

    def force(self, command: bytes) -> bytes:
        return force(command)

    def trouble(self, reply: bytes) -> DatastoreTrouble:
        return trouble(reply)

    def _storing(self, record: bytes | None, option: bytes = b"") -> bytes:
        if not record:
            return b""
        return request_of((b"SET", self.key, record, option) if option else (b"SET", self.key, record))


def _has_failed(reply: bytes) -> bool:
    return reply.startswith(b"-")


def force(commands: bytes) -> bytes:
    """One command that runs these although the datastore is full. Its reply is the array of theirs."""
    return request(b"EVAL", FORCE, 1, UNUSED_KEY, *_arguments(commands))


def _arguments(commands: bytes) -> list[bytes]:
    frames, _, error = frame_requests(commands)
    if error:
        raise ValueError(f"a command of a transaction cannot be parsed: {error}")
    return [word for frame in frames for word in (b"%d" % len(frame.args), *frame.args)]


def _without(replies: list[bytes], places: list[int]) -> list[bytes]:
    if not places:
        return replies
    left_out = set(places)
    return [reply for at, reply in enumerate(replies) if at not in left_out]


def _why_not(queued: list[bytes], reply: bytes, steps: int) -> Exception:
    refusals = {at: said for at, said in enumerate(queued) if _has_failed(said)}
    if b"OOM" in reply or any(said.startswith(b"-OOM") for said in refusals.values()):
        return Full()
    for at, said in refusals.items():
        if at >= steps or fate(said) & Fate.UNDONE:
            return trouble(said)
    return Rejected(refusals) if refusals else trouble(reply)
