"""Copies values between the replicas of a shard, while the log goes on: key reloads, syncs, and the scans after a first
start or a wrong clock. A topology change (moves/transfer.py) reads from the same Source, and has a Pager too.

    Copier --Fetch(keys, or the cursor of a scan)--> Source, between two of its transactions
           <--Values(as they were behind entry N)--
           applies the log up to N, and then the values

A sync deletes nothing beforehand. It overwrites the receiver's keys with the source's, and then asks which of the
receiver's keys the source is missing. That order is needed, because a write on a stale key can leave a value that the
source does not have. If the receiver's datastore fills up, it also asks about its keys once in between.

Invariants:
- values are applied exactly behind the entry at which they were read. So the receiver applies no entry while it waits
  for values, and no value is read twice;
- a source verifies its position behind each read. Otherwise a flushed one would empty the receiver;
- a scan lists every key that exists throughout. Any other key is made by an entry, or by a reload at the source, which
  the source adds to the scan's last page;
- a key that is computed from others during a scan is reloaded, because those may be stale or missing;
- values depend only on the entries before them. If an election drops some of those, their keys become dirty, so a scan
  outlasts elections;
- a receiver keeps its source while a value's size explains the wait. Otherwise it would block the next source too;
- a read that blocks the leader's datastore ends in time. Otherwise each successor would be asked, and be replaced too;
- a copy omits the keys that have expired by the source's clock. So that clock counts like one of the receiver's own.
"""

import logging
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import chain, islice
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import FUNCTIONS, UNREAD_CLOCK_MS, Job
from dynomite_mp.protocol.log.entries import KEYS, RESERVED, Write
from dynomite_mp.protocol.log.framing import frame_of
from dynomite_mp.protocol.log.messages import Contents, Fetch, Keys, LogInfo, Status, Values
from dynomite_mp.replication.log.bulk import VALUES
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.environment import COPIED_BYTES_PER_MS, Environment
from dynomite_mp.replication.log.expired_keys import Suppliers
from dynomite_mp.replication.log.local_copy import DIRTY_KEYS_STORED, LocalCopy
from dynomite_mp.replication.log.saved_values import set_aside_missing
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, PAGE_KEYS_MOST, Answer, Pager, fitting, in_parts

log = logging.getLogger("dynomite_mp.io")

TOGETHER_MOST: Final = DIRTY_KEYS_STORED // 2
RELOADED_MOST: Final = 10_000
UNUSED_TIMEOUTS: Final = 12
RETRY_MS: Final = 5000  # after the datastore has refused values in every form

Cursor = int | bytes
Place = tuple[int, Cursor]
"""The number of a pass, and the cursor in it."""
PASS: Final = 0
CURSOR: Final = 1
Owns = Callable[[bytes], bool] | None


# ---- the receiver


class Goal(Enum):
    NONE = 0
    SYNC = 1  # the replica has no position until it is done
    MERGE = 2  # prior keys get the leader's values, or are deleted if the leader has lost them since
    EXPIRY = 3  # keys with deadlines are compared with the leader's
    EVICTED = 4  # a replica that has stopped evicting takes the leader's values


class Pass(NamedTuple):
    """One scan, of the source's keys or of the receiver's own."""

    is_own: bool = False
    which: Keys = Keys.ALL
    bound: int = 0
    only_missing: bool = False
    start: Cursor = 0
    """Where it continues an interrupted pass."""


FULL: Final = (Pass(), Pass(is_own=True, only_missing=True))


class Asked(NamedTuple):
    fetch: Fetch
    place: Place | None
    """None: it is for dirty keys."""
    own_cursor: int = 0
    """Where the scan of the receiver's keys goes on."""


class Arrival(NamedTuple):
    asked: Asked
    values: Values


class Copier:
    """Belongs to the replica, so that it outlives the follower of one epoch."""

    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy, source: "Source") -> None:
        self._env = env
        self._shard = shard
        self._copy = copy
        self._own_source = source
        self.goal = Goal.NONE
        self.is_idle = False  # `next_job` has nothing to do until a key is dirty
        self.progress = 1  # fetching a refused value again is none
        self.library_copies = 0  # how often the source's function libraries have replaced the receiver's
        self._pager = Pager[Values]()
        self._passes: Sequence[Pass] = ()
        self._place: Place = 0, 0
        self._scan = 0
        self._leader = self._source = ""
        self._log_info = LogInfo(0, (), 0, 0, 0)
        self._failures = 0
        self._has_asked_page = False  # last, and not for dirty keys
        self._asked: Asked | None = None
        self._arrived: deque[Arrival] = deque()
        self._sent_ms = self._moved_ms = self._again_ms = 0.0
        self._reloaded: dict[bytes, None] = {}  # since no key was dirty
        self._functions_need_room = copy.ballot.misses_functions  # a start tries again after any refusal

    @property
    def trouble(self) -> str:
        return self._pager.trouble

    @property
    def is_scanning(self) -> bool:
        return self._place[PASS] < len(self._passes) or any(asked.place for asked, _ in self._arrived)

    @property
    def is_done(self) -> bool:
        return self.goal is not Goal.NONE and not (self.is_scanning or self._asked or self._arrived or self._copy.dirty)

    @property
    def last_to_apply(self) -> int:
        return self._arrived[0].values.seq if self._arrived else self._copy.log.last if self._asked else UNLIMITED

    def start(self, goal: Goal, passes: Sequence[Pass] = ()) -> None:
        self.goal, self._failures, self._source, self._pager.trouble = goal, 0, "", ""
        self._scan_anew(passes)

    def stop(self) -> None:
        self.start(Goal.NONE)

    def _scan_anew(self, passes: Sequence[Pass]) -> None:
        self._passes, self._place, self._scan, self._asked = passes, (0, 0), self._env.host.nonce(), None
        self._pager.begin_scan()
        self._arrived.clear()
        self.is_idle = False

    def sync_all_keys(self) -> None:
        """Begin again, because keys may have moved behind the scan. What is already copied stays."""
        self._scan_anew(FULL)

    def note_moved_keys(self) -> None:
        """Restart a running scan, which may miss keys that an entry has moved without naming them."""
        if self.is_scanning:
            self._scan_anew(FULL if self.goal is Goal.SYNC else self._passes)

    def follow(self, leader: str, log_info: LogInfo) -> None:
        """Take note that the replica's log is now a prefix of this leader's."""
        self._copy.partial.forget()
        has_cursors = self._source and self._env.peers.is_current(self._source)  # version 1 does not check them
        is_same = (leader, log_info.epoch) == (self._leader, self._log_info.epoch)
        self._leader, self._log_info, self._moved_ms = leader, log_info, self._env.now_ms
        if self._source and not (is_same or (has_cursors and (self.goal is Goal.SYNC or self._source == leader))):
            self._leave_source()

    def _leave_source(self) -> None:
        self._source = ""
        self._scan_anew(self._all_passes() if self.is_scanning else ())

    def _all_passes(self) -> Sequence[Pass]:
        """Return the passes for a new scan. A receiver that began empty has keys by now, and the next scan may not list
        some of them."""
        return FULL if self.goal is Goal.SYNC and self._passes[0].which is Keys.ALL else self._passes

    def _choose_source(self) -> str:
        """Choose the replica to copy from. A sync prefers a follower, because reading a large value blocks the source.
        A replica that counts towards commits asks only the leader, because it holds back entries while it waits."""
        peers, status = self._env.peers, self._env.peers.status_of(self._leader, self._shard.name)
        others = []
        if self.goal is Goal.SYNC and status and peers.is_current(self._leader) and not self._copy.datastore.evicts:
            others = [one for one in status.in_sync if one not in (self._leader, self._env.me)]
        sources = [*filter(peers.is_current, others), self._leader]
        return sources[self._failures % len(sources)]

    # ---- asking

    def next_job(self, *, may_scan: bool) -> Job[None] | None:
        if self._arrived and not self._is_usable(self._arrived[0].values):
            self._place = next((asked.place for asked, _ in self._arrived if asked.place), self._place)
            self._asked = None
            self._arrived.clear()
        dirty, (at, cursor) = self._copy.dirty, self._place
        if self._reloaded and not dirty:
            self._reloaded = {}
            self._copy.partial.forget()
        has_work = dirty or self._arrived or at < len(self._passes)
        self.is_idle = self.goal is Goal.NONE and not (has_work or self._asked)
        if not has_work:
            return None
        if self._asked is None and len(self._arrived) < 2 and self._env.now_ms >= self._again_ms:
            dirty_most = self._pager.page_keys if self._copy.has_position else PAGE_KEYS_MOST
            delays_commits = dirty and self._copy.has_position and self._has_asked_page  # so the two take turns
            wants_page = may_scan and at < len(self._passes) and len(dirty) < dirty_most and not delays_commits
            wants_page = wants_page and FUNCTIONS not in dirty  # a datastore that the keys fill refuses libraries
            if wants_page and not self._passes[at].is_own:  # the source reads it while the last one is applied
                self._ask((), cursor, self._place)
            elif wants_page and not self._arrived:
                return self._ask_about_own(self._passes[at])
            elif dirty and not self._arrived:
                self._ask(self._to_reload(), None, None)
        return self._put() if self._arrived and self._arrived[0].values.seq == self._copy.log.last else None

    def _to_reload(self) -> list[bytes]:
        """Return the dirty keys to read next. A write of several keys makes all of them dirty if one is. So keys that
        become dirty again are read together with the others, or they could take turns for ever."""
        dirty, reloaded = self._copy.dirty, self._reloaded
        keys = list(islice(dirty, self._pager.page_keys))
        if not (self.is_scanning or reloaded.keys().isdisjoint(keys)):
            keys = list(islice(dict.fromkeys(chain(keys, reversed(reloaded), dirty)), TOGETHER_MOST))
        if len(reloaded) > TOGETHER_MOST:
            reloaded.clear()
        reloaded |= dict.fromkeys(key for key in keys if not key.startswith(RESERVED))
        return keys

    def _is_usable(self, values: Values) -> bool:
        """Return whether the entry at which they were read is in the leader's log, and not yet passed here."""
        log_info, term = self._log_info, values.epoch if values.term is None else values.term
        leaders = next((own for own, first in reversed(log_info.terms) if first <= values.seq), 0)
        return values.seq >= self._copy.log.last and term == leaders

    def _ask_about_own(self, scan: Pass) -> Job[None]:
        datastore, place, number = self._copy.datastore, self._place, self._scan
        assert isinstance(place[CURSOR], int)
        after, keys = yield from datastore.scan(place[CURSOR], self._pager.page_keys)
        if scan.which is Keys.EXPIRING:
            keys = yield from datastore.expiring(keys, scan.bound)
        self.progress += 1
        if number == self._scan and keys:
            self._ask(keys, None, place, after)
        elif number == self._scan:
            self._advance(after or None, ())

    def _ask(self, keys: Sequence[bytes], cursor: Cursor | None, place: Place | None, own: int = 0) -> None:
        scan, self._source = self._passes[place[PASS]] if place else Pass(), self._source or self._choose_source()
        skip = () if cursor is None else self._pager.skipped(self._copy.dirty)
        fields, partial = None, self._copy.partial
        if self.is_scanning or not self._env.peers.is_current(self._source):  # during a scan, any part may be stale
            partial.forget()
        elif partial.fields:
            fields = partial.to_ask([key for key in keys if key in self._copy.dirty])
            keys = list(fields) or [key for key in keys if key not in partial.fields]
        fetch = Fetch(
            0, self._env.host.nonce(), keys, cursor, self._pager.page_keys, self._pager.is_portable, 0,
            self._scan, scan.which, scan.bound, skip, scan.only_missing, fields or None,
        )  # fmt: skip
        self._asked, self._moved_ms = Asked(fetch, place, own), self._env.now_ms
        self._has_asked_page = place is not None
        self._send(fetch)

    def _send(self, fetch: Fetch) -> None:
        after, self._sent_ms = self.last_to_apply, self._env.now_ms
        self._env.send(self._source, self._shard.name, fetch._replace(epoch=self._log_info.epoch, after=after))

    def _advance(self, cursor: Cursor | None, page: Sequence[Write]) -> None:
        at, passes = self._place[PASS], self._passes
        if cursor and not at and self._needs_room:
            self._passes, cursor = (passes[0], FULL[-1], passes[0]._replace(start=cursor), *passes[1:]), None
        start = next((one.start for one in self._passes[at + 1 :]), 0)
        self._place = (at + 1, start) if cursor is None else (at, cursor)
        self._resize(page)

    @property
    def _needs_room(self) -> bool:
        """Whether keys that the source has deleted may fill the datastore, and the sync has not looked for them."""
        may_have_stale = tuple(self._passes) != FULL[:1] and not any(one.start for one in self._passes)
        return self.goal is Goal.SYNC and may_have_stale and not self._copy.datastore.has_room

    def _resize(self, page: Sequence[Write]) -> None:
        """Adjust the page size. With a position, a page's keys are dirty while it is applied, and the record must have
        room for them."""
        keys_most = max(1, DIRTY_KEYS_STORED // 2) if self._copy.has_position else PAGE_KEYS_MOST
        self._pager.resize(page, keys_most)

    def tick(self) -> None:
        env, copy, asked = self._env, self._copy, self._asked
        if self._functions_need_room and copy.datastore.has_room:
            self._functions_need_room = False
            copy.mark_dirty([FUNCTIONS], copy.log.last + 1)
        if asked is None:
            return
        status = env.peers.status_of(self._source, self._shard.name)
        received_ms = env.bulk.received_ms(self._source, (self._shard.name, VALUES))
        if (moved_ms := env.now_ms if status and status.is_reading else received_ms) > self._moved_ms:
            self._moved_ms, self.progress = moved_ms, self.progress + (not self.trouble)
        patience_ms = 2 * (env.heartbeat_ms if env.peers.is_current(self._source) else env.limits.silence_ms)
        is_stalled = env.now_ms > self._moved_ms + env.limits.timeout_ms * (1 + self._failures)
        if self._source != self._leader and (is_stalled or env.peers.all[self._source].has_ended):
            self._fail("it makes no progress")
        elif env.now_ms > max(self._sent_ms, self._moved_ms) + patience_ms:
            self._send(asked.fetch)

    def _fail(self, why: str) -> None:
        log.warning("shard %s: the copy from %s starts again, because %s", self._shard.name, self._source, why)
        self._failures += 1
        self._leave_source()

    # ---- taking

    def on_values(self, sender: str, values: Values) -> None:
        asked = self._asked
        if asked is None or (sender, values.number) != (self._source, asked.fetch.number):
            return
        if (whole := self._pager.join(values)) is None:
            return
        values, self._asked, self.progress = whole, None, self.progress + (not self.trouble)
        if values.is_void:
            if asked.fetch.which == Keys.CHANGED:
                self._env.host.count("log_full_syncs")
                self._passes = FULL
            self._fail("the source cannot continue its scan")
            return
        self._arrived.append(Arrival(asked, values))
        if asked.place is None:
            self._resize(values.writes)
        else:
            self._advance(asked.own_cursor or None if asked.fetch.cursor is None else values.cursor, values.writes)

    def _put(self) -> Job[None]:
        """Store the oldest page that has arrived. The page stays in `_arrived` meanwhile, so that the scan does not
        count as finished."""
        copy, (asked, values) = self._copy, self._arrived[0]
        keys = [key for write in values.writes for key in write[KEYS] if write[KEYS][0] != FUNCTIONS]
        self._own_source.note_reloaded(keys)
        if values.clock_ms > self._env.wall_ms() + 2 * self._env.limits.skew_ms:
            copy.note_early_expiry(values.clock_ms)
        origins = values.origins
        if values.is_mixed:  # the origins of both replicas cover the log
            origins = {one: min(number, origins[one]) for one, number in copy.origins.items() if one in origins}
        doubts_clock = self.goal is Goal.EXPIRY or copy.expired_ms not in (0, UNREAD_CLOCK_MS)
        doubts_clock |= bool(asked.place) and self._log_info.has_lost_writes
        if asked.place or (doubts_clock and not asked.fetch.fields):
            yield from set_aside_missing(self._env, copy, values, doubts_clock=doubts_clock)
        writes, unfinished = values.writes, None
        if asked.fetch.fields:
            writes, unfinished = yield from copy.partial.take_parts(asked.fetch.fields, writes, self._env.wall_ms())
        elif self.is_scanning:
            copy.partial.forget()
        elif self._env.peers.is_current(self._source or self._leader):
            writes, unfinished = copy.partial.take_values(writes, self._env.wall_ms())
        refused = yield from copy.put(writes, origins, asked.fetch.keys, unfinished)
        self.library_copies += FUNCTIONS in asked.fetch.keys
        if FUNCTIONS in refused:
            log.error("shard %s: the function libraries cannot be copied: %s", copy.name, copy.refusal)
            yield from copy.datastore.check()
            self._functions_need_room, refused = not copy.datastore.has_room, [*filter(FUNCTIONS.__ne__, refused)]
        if self._arrived and self._arrived[0].asked is asked:
            self._arrived.popleft()
        self._env.host.count("log_synced_keys" if asked.place else "log_reloaded_keys", len(keys))
        self._env.host.on_written(keys)
        if self.is_scanning:
            self._pager.note_large(values.writes)
        self._pager.note_refused(refused, copy.refusal, were_portable=asked.fetch.is_portable)
        if self.trouble:
            log.error("shard %s: %s", copy.name, self.trouble)
            self._again_ms = self._env.now_ms + RETRY_MS


# ---- the source


@dataclass(slots=True)
class Scan:
    id: int
    used_ms: float
    until: int
    """The end of the log when it began."""
    keep_from: int
    reloaded: set[bytes] = field(default_factory=set)


class Source:
    """Answers the other replicas' Fetch messages, whether this replica leads or follows, and reads for moves."""

    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy) -> None:
        self._env = env
        self._name = shard.name
        self._copy = copy
        self.fetches: dict[str, Fetch] = {}
        self.suppliers: Suppliers | None = None  # of a leader whose keys may have expired early, once it knows them
        self.may_have_changed: Callable[[], Job[bool]] | None = None  # see strays.py
        self.is_interim = False  # its leader makes no checkpoint; see dirty_winner.py
        self._reading = 0
        self._began_ms = 0.0  # of the running read
        self._slow_ms = self._slow_until_ms = 0.0  # the duration of its longest recent read, and when that is forgotten
        self.refused: set[str] = set()  # the replicas that need a key that it cannot supply
        self._answered: dict[str, int] = {}
        self._scans: dict[str, Scan] = {}
        self._retained: dict[str, tuple[int, float]] = {}  # an entry, and when it was asked for

    @property
    def keep_from(self) -> int:
        """The first entry that a move or a scan of the changed keys still needs."""
        oldest_ms = self._env.now_ms - UNUSED_TIMEOUTS * self._env.limits.timeout_ms
        self._scans = {member: scan for member, scan in self._scans.items() if scan.used_ms >= oldest_ms}
        self._retained = {reader: (seq, at_ms) for reader, (seq, at_ms) in self._retained.items() if at_ms >= oldest_ms}
        needed = (*(scan.keep_from for scan in self._scans.values()), *(seq for seq, _ in self._retained.values()))
        return min(needed, default=UNLIMITED)

    @property
    def patience_ms(self) -> float:
        """How long the datastore may be silent in the running read, because a recent one has taken half as long."""
        return 2 * self._slow_ms if self._reading else 0.0

    @property
    def is_reading(self) -> bool:
        """See Status. A datastore that takes longer than that counts as stuck."""
        allowed_ms = self._copy.datastore.reading_bytes / COPIED_BYTES_PER_MS
        return bool(self._reading) and self._env.now_ms < self._began_ms + allowed_ms

    @property
    def has_wrong_clock(self) -> bool:
        return bool(self._env.clock_error_us())

    @property
    def withholds_values(self) -> bool:
        """Whether another replica may have keys that have expired early here."""
        return bool(self._copy.expired_ms) and (self.suppliers is None or self.suppliers.are_whole)

    def servable(self, statuses: Mapping[str, Status]) -> dict[str, Status]:
        """Return the other replicas that may be able to reload their keys from this one."""
        refused = self.refused if self._copy.dirty or self._copy.expired_ms else ()
        return {one: status for one, status in statuses.items() if one != self._env.me and one not in refused}

    def retain(self, reader: str, seq: int) -> None:
        """Keep the log from that entry on, for a reader that is no replica."""
        self._retained[reader] = seq, self._env.now_ms

    def end_scans(self) -> None:
        """End all scans. The datastore may have restarted, or is about to change without entries, so the cursors are
        void."""
        self._scans, self._reading, self.refused = {}, 0, set()

    def note_reloaded(self, keys: Collection[bytes]) -> None:
        self.refused.clear()
        for member, scan in list(self._scans.items()):
            scan.reloaded.update(keys)
            if len(scan.reloaded) > RELOADED_MOST:
                del self._scans[member]

    def on_fetch(self, member: str, fetch: Fetch) -> None:
        is_on_its_way = self._env.bulk.is_sending(member, (self._name, VALUES))
        if fetch.number != self._reading and not (is_on_its_way and self._answered.get(member) == fetch.number):
            self.fetches[member] = fetch

    def next_job(self) -> Job[None] | None:
        """Return a job that answers a fetch, or None. The caller's datastore must be the result of its log. If keys may
        have expired early there, it answers only reloads, which its successor needs in order to catch up."""
        if self.has_wrong_clock:
            return None
        for member, fetch in self.fetches.items():
            is_reload = fetch.cursor is None and fetch.which == Keys.ALL and not fetch.only_missing
            if fetch.after <= self._copy.log.last and (is_reload or not self._copy.expired_ms):
                return self._answer(member, self.fetches.pop(member))
        return None

    def _answer(self, member: str, fetch: Fetch) -> Job[None]:
        if self._copy.contents is Contents.MIXED:  # an interim leader, whose dirty keys are not the result of the log
            dirty = self._copy.dirty
            if ALL_KEYS in dirty or any(key in dirty and not key.startswith(RESERVED) for key in fetch.keys):
                self.refused.add(member)
                return
        if self._copy.expired_ms and (yield from self._may_have_expired(fetch.keys)):
            if self.is_interim:
                self.refused.add(member)
                return
            if self.withholds_values:
                return  # the receiver asks again
            if self.suppliers and self.suppliers.may_lose:
                self._copy.promise(has_lost_writes=True)
        env, self._reading, self._began_ms = self._env, fetch.number, self._env.now_ms
        if env.now_ms > self._slow_until_ms:
            self._slow_ms = 0.0

        def send(part: Values) -> None:
            env.bulk.add(member, (self._name, VALUES), frame_of(env.me, [(self._name, part)]), env.now_ms)

        if (values := (yield from self.read(member, fetch))) and env.peers.is_current(member):
            yield from self.send_in_parts(values, send)
        elif values:
            env.send(member, self._name, values)
        self._reading, self._answered[member] = 0, fetch.number
        if member in self._scans:
            self._scans[member].used_ms = env.now_ms
        if (took_ms := env.now_ms - self._began_ms) > self._slow_ms:
            self._slow_ms, self._slow_until_ms = took_ms, env.now_ms + UNUSED_TIMEOUTS * took_ms

    def _may_have_expired(self, asked: Sequence[bytes]) -> Job[bool]:
        datastore, keys = self._copy.datastore, [key for key in asked if not key.startswith(RESERVED)]
        return bool(keys and ((yield from datastore.missing(keys)) or (yield from datastore.expiring(keys, -1))))

    def read(self, reader: str, fetch: Fetch, owns: Owns = None) -> Job[Values | None]:
        """Read at the end of the log. A scan lists only the keys that `owns` accepts.

        Return None after a jump of the clock, because the datastore may have taken keys for expired that are not."""
        env, copy, jumps, was_early = self._env, self._copy, self._env.clock_jumps, self._copy.expires_early
        values = Values(fetch.epoch, fetch.number, copy.log.last, (), None, copy.origins, copy.log.term)
        if fetch.cursor is None:
            values = values._replace(writes=(yield from self._values(fetch)))
        elif page := (yield from self._small_page(reader, fetch, owns)):
            cursor, listed = page
            keys = [key for key in listed if key not in fetch.skip] if fetch.skip else listed
            writes = yield from copy.datastore.page_values(keys, fetch.is_portable, env.wall_ms())
            values = values._replace(writes=writes, cursor=cursor)
        else:
            values = values._replace(is_void=True)
        yield from copy.datastore.verify()
        yield from copy.read_datastore_clock(env.limits.skew_ms, is_repeated=True)
        if self.may_have_changed and (yield from self.may_have_changed()):
            return None
        has_jumped = jumps != env.clock_jumps or copy.expires_early > was_early
        is_mixed = copy.contents is Contents.MIXED
        is_screened = copy.expired_ms and env.leads_while_ahead()  # `_answer` has dealt with the expired keys
        return None if has_jumped else values._replace(clock_ms=0 if is_screened else env.wall_ms(), is_mixed=is_mixed)

    def send_in_parts(self, answer: Answer, send: Callable[[Answer], None]) -> Job[None]:
        parts = list(in_parts(answer.writes)) if answer.writes else [answer.writes]
        for number, writes in enumerate(parts):
            if number:
                yield from self._copy.datastore.pause()
            send(answer._replace(writes=writes, part=number, has_more=number + 1 < len(parts)))

    def _values(self, fetch: Fetch) -> Job[list[Write]]:
        datastore, keys = self._copy.datastore, [key for key in fetch.keys if not key.startswith(RESERVED)]
        if fetch.only_missing:  # this source's own scan omits hashes if their last fields with deadlines have expired
            hashes = (yield from datastore.expiring(keys, -1)) if fetch.which == Keys.EXPIRING else []
            keys = [*(yield from datastore.missing(keys)), *hashes]
        elif fetch.scan:  # the others stay dirty, and the receiver asks for them again
            keys = keys[: (yield from fitting(datastore, keys))]
        if fetch.fields:
            is_exact = not (self._copy.expired_ms or self._copy.dirty or datastore.evicts)
            parts = datastore.partial_values if is_exact else None
            return (yield from parts.read(fetch.fields, self._env.wall_ms())) if parts else []
        writes = yield from datastore.page_values(keys, fetch.is_portable, self._env.wall_ms())
        # The other followers may still have these keys, so the log checkpoints them.
        if self._copy.expired_ms and not self.is_interim:
            self._copy.mark_dirty(keys, self._copy.log.last + 1)
        return writes + (yield from datastore.functions()) if FUNCTIONS in fetch.keys else writes

    def _small_page(self, member: str, fetch: Fetch, owns: Owns) -> Job[tuple[Cursor | None, list[bytes]] | None]:
        """List fewer keys from the same cursor until their values are small enough."""
        datastore = self._copy.datastore
        while page := (yield from self._page(member, fetch)):
            cursor, listed = page
            keys = listed if owns is None else list(filter(owns, listed))
            count = len(keys) if fetch.page_keys <= PAGE_KEYS_FIRST else (yield from fitting(datastore, keys))
            if count == len(keys):
                return cursor, keys
            fetch = fetch._replace(page_keys=min(count, fetch.page_keys // 2))
        return None

    def _page(self, member: str, fetch: Fetch) -> Job[tuple[Cursor | None, list[bytes]] | None]:
        """Return the next cursor and the keys, or None if the scan is void."""
        copy, scan, now_ms = self._copy, self._scans.get(member), self._env.now_ms
        if scan is None or scan.id != fetch.scan:
            if fetch.cursor and fetch.scan:
                return None
            keep_from = fetch.bound if fetch.which == Keys.CHANGED else UNLIMITED
            scan = self._scans[member] = Scan(fetch.scan, now_ms, copy.log.last, keep_from)
        scan.used_ms = now_ms
        if fetch.which == Keys.CHANGED:
            yield from copy.datastore.pause()
            return self._changed(scan, fetch)
        assert isinstance(fetch.cursor, int)
        after, keys = yield from copy.datastore.scan(fetch.cursor, fetch.page_keys)
        if fetch.which == Keys.EXPIRING:
            keys = yield from copy.datastore.expiring(keys, fetch.bound)
        return (after, keys) if after else (None, [*keys, *sorted(scan.reloaded.difference(keys))])

    def _changed(self, scan: Scan, fetch: Fetch) -> tuple[Cursor | None, list[bytes]] | None:
        entries, start = self._copy.log, fetch.cursor if isinstance(fetch.cursor, bytes) else b""
        if not entries.index(scan.until):
            return start, []
        rows = entries.changes.page(start, fetch.page_keys)
        flush = entries.changes.get([ALL_KEYS]).get(ALL_KEYS)
        after, through = entries.changes.span
        if after > fetch.bound or through < scan.until or (flush and flush.seq > fetch.bound):
            return None
        keys = [key for key, change in rows.items() if change.seq > fetch.bound]
        if len(rows) < fetch.page_keys:
            scan.keep_from = UNLIMITED
            return None, keys
        return max(rows) + b"\0", keys
