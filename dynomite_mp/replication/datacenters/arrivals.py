"""How a leader merges the entries of another datacenter, so that all datacenters end with the same values.

Each write is merged by the datastore's rules (Conflicts). Concurrent writes with the same label give the same result
in any order, and that is the end of it. Any others may leave the datacenters with different values. So the datacenter
with the latest of those writes is asked for its whole value:

    a write does not commute with a concurrent one    WANTED, to the latest writer; as needed if a third could copy
    a late write may change its order with another    WANTED, to its sender (see write_times.py)
    a write builds on a key that is missing here      WANTED, to its sender; as needed unless the entry is early
    a write is dropped, because its key has expired   WANTED, to its sender; as needed if no write is concurrent
    a write finds an expired field, or no deadline    WANTED, to its sender; as needed if the write had no effect
    a key or field has expired only at the sender     WANTED as needed, to its sender
    a SET NX or HSETNX without a rival has no effect  WANTED as needed, to its sender
    a copied value may already have a write           WANTED as needed, to its sender
    a RENAME without its result (see results.py)      WANTED, to its sender; as needed if it is later and skipped
    WANTED arrives                                    SENT_VALUE: the whole value, to all datacenters
    the same, and the key waits for a value           WANTED as needed, to its supplier, unless the request is needed
    the same, and the latest write was skipped        WANTED, to that writer, unless the writer itself needs the key;
                                                      a needed value is sent after all if that writer has not answered
    a cache sends a value unasked, or would be asked  SENT_VALUE instead (see evicted_keys.py)
    SENT_VALUE may have expired early, unasked        SENT_VALUE in return (see early_expiry.py)
    SENT_VALUE has lost more to expiry than the key   SENT_VALUE in return, as needed by its sender (see lifetime.pyx)
    SENT_VALUE arrives and has seen all writes here   it replaces the key; if it is only an offer, WANTED as a whole
    SENT_VALUE has not seen them                      it is ignored; the one that needs it repeats them on top of it
    the same, with a third datacenter                 WANTED follows if it is ignored, and SENT_VALUE if it is taken
    a write arrives that has not seen SENT_VALUE      WANTED, to its sender; SENT_VALUE again if a write here is later

Invariant: a key that waits for a value is sent only to a datacenter that needs it, or with the name of its supplier.
That entry's vector claims the missing writes, so their writer would otherwise lose them. See stale_values.py.

A large value is offered first, so it does not travel again and again while both sides still write the key.
If only the marks of a concurrent write are left, the rules cannot be exact. The arriving write is then applied, unless
it would undo a later one, and WANTED follows.
WANTED and SENT_VALUE are writes in the log, so a change of leader loses neither.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.work import Executed
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    COMMAND,
    CREATE,
    DATABASE,
    DEADLINE,
    EXPECT,
    EXPECTED,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    RELOAD,
    SENT_VALUE,
    WANTED,
    Write,
    reminder_of,
    unpack,
)
from dynomite_mp.protocol.log.messages import CatchingUp, RemoteStatus
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters import early_expiry, reloads, repeats
from dynomite_mp.replication.datacenters.doubted_values import has_lost_entries, has_unclaimed_copies
from dynomite_mp.replication.datacenters.evicted_keys import EvictedKeys
from dynomite_mp.replication.datacenters.lifetime import Lifetime, is_of_exact_value, sent_lifetime
from dynomite_mp.replication.datacenters.marks import (
    WANTED_FORM,
    WANTED_IS_NEEDED,
    WANTED_LIFETIME,
    WANTED_PLACE,
    Mark,
    Marks,
    Seen,
    awaited_by,
    awaits_reload,
    covers,
    joined,
)
from dynomite_mp.replication.datacenters.merge_history import MergeHistory
from dynomite_mp.replication.datacenters.merger import OFFER, PORTABLE, WHOLE, Arrived, Merger
from dynomite_mp.replication.datacenters.missing_values import MissingValues
from dynomite_mp.replication.datacenters.origins import Sync, place_of, remote_origins
from dynomite_mp.replication.datacenters.results import AS_VALUE
from dynomite_mp.replication.datacenters.shipper import EVERYWHERE, Shipper, by_first_key, sent_value, wanted
from dynomite_mp.replication.datacenters.stale_values import StaleValues
from dynomite_mp.replication.datacenters.unordered import Unordered
from dynomite_mp.replication.datacenters.window import Item, KeyWindow
from dynomite_mp.replication.datacenters.write_times import EntryClock, Run
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy

OFFERED_BYTES: Final = 4096
WRITES_READ_PER_PAUSE: Final = 5000

SentValue = tuple[int | None, Sequence[Write], Seen, Sequence[int]]
"""See shipper.sent_value."""
Merged = tuple[Sequence[Write], int, bytes, int]
"""The writes of one operation in this shard's log, its timestamp, what it keeps as its reply, and its source."""


class Arrivals:
    """The entries of one origin that one transaction merges. `own` is this shard's origin, and `absent` are the
    places that answer no request. `supplied`: see Supplier.last_read. `seen_by`: the vector of each place's last
    merged entry."""

    def __init__(
        self, copy: LocalCopy, history: MergeHistory, own: int, env: Environment, absent: Collection[int],
        supplied: int, clock: EntryClock, seen_by: Mapping[int, Seen], *, is_filling: bool,
    ) -> None:  # fmt: skip
        self._absent, self._missing, self._origins, window = absent, copy.missing, copy.origins, history.window
        self._env, self._copy, host = env, copy, env.host
        self._datastore, self._window, self._own, self._host = copy.datastore, window, own, host
        self._is_filling, self._is_copying, self._supplied, self._seen_by = is_filling, False, supplied, seen_by
        stored, now_ms = (copy.datastore, copy.missing), host.wall_us() // 1000
        self._merger = Merger(window, history.lifetime_of, *stored, own, now_ms, host.note_conflict)
        self._want = self._merger.want
        self.to_send: dict[bytes, tuple[bool, int]] = {}  # whether each key is needed, and how it is wanted
        self._values: dict[bytes, bool] = {}  # the keys whose whole values were written, and whether only if absent
        self._stale = StaleValues(copy.missing, self._merger, absent)
        self._sender: Arrived | None = None
        self.source: Shipper | None = None  # of the entries
        self._marks_all, self.evicted = False, EvictedKeys(env, copy, window, self._merger)
        self._early: set[bytes] = set()  # see early_expiry.incomplete
        self.doubted: set[bytes] = set()  # the sender's values of these keys may be missing a write; see rollbacks.py
        self._reloaded: set[bytes] = set()  # the keys of `_values` that have waited for a reload
        self._marks: dict[bytes, Marks] = {}
        self._contains: dict[bytes, Seen] = {}  # the vectors of the taken values, which the window does not have yet
        self._unordered = Unordered(copy.datastore.flush_rules, window, self._marks, own, clock)

    @property
    def _status(self) -> RemoteStatus | None:
        return self.source.status if self.source else None

    @property
    def _now_us(self) -> int:
        return self._merger.now_ms * 1000

    def merge(self, entry: Arrived, runs: Iterable[Run], marks: Mapping[bytes, Marks]) -> Job[list[Merged]]:
        """Merge a remote entry's writes. `marks` are those of the writes that the window does not have."""
        if self._sender is None and self.source is not None:
            self._marks_all = reloads.may_have_expired(self._env, self._copy, self.source)
        self._sender = entry
        self._marks.update(marks)
        operations, values = list[Merged](), list[Merged]()
        for time, writes in runs:
            entry.time = time
            if sent := [write for write in writes if write[KIND] == SENT_VALUE]:
                yield from self._find_early(entry, sent)
            self.evicted.note_writes(entry, writes)
            yield from self._merger.read_ahead(entry, writes, WRITES_READ_PER_PAUSE)
            if merged := self._merge_run(entry, writes, values, has_marks=bool(marks)):
                operations.append((merged, time, b"", FROM_REMOTE))
        operations += values
        has_clock = all(timestamp == entry.clock for _, timestamp, _, _ in operations[:1])
        return operations if has_clock else [([], entry.clock, b"", FROM_REMOTE), *operations]

    def delete_unordered(self, entry: Arrived, writes: Sequence[Write]) -> list[Merged]:
        """See unordered.py."""
        deleted = self._unordered.deletions(entry, writes)
        for key in deleted:
            self.to_send[key], self._merger.expected[key] = (True, WHOLE), None
            self._merger.to_want.pop(key, None)
        return [(list(deleted.values()), entry.clock, b"", FROM_REMOTE)] if deleted else []

    def _merge_run(
        self, entry: Arrived, writes: Sequence[Write], values: list[Merged], *, has_marks: bool
    ) -> list[Write]:
        """Return the merged writes, and add the whole values that are taken to `values`."""
        merged: list[Write] = []
        by_key, merge = self._datastore.by_key, self._merge_and_mark if self._marks_all else self._merger.merge
        for whole in writes:
            if whole[KIND] == SENT_VALUE:
                key, fields = whole[KEYS][0], unpack(whole[EXPECTED])
                if not self._may_be_lost(entry, key, fields):
                    values += self._take_value(entry, key, fields)
                else:
                    self._take_value_request(entry, key, place_of(self._own), False, WHOLE)
            elif whole[KIND] == WANTED:
                self._take_value_request(entry, whole[KEYS][0], *unpack(whole[EXPECTED])[:WANTED_LIFETIME])
            elif has_marks and any(self._is_marked(entry, key) for key in whole[KEYS]):
                merged += [write for part in by_key(whole) for write in self._merge_marked(entry, part)]
            elif len(whole[KEYS]) > 1:
                merged += self._merger.merge_parts(entry, whole, by_key(whole))
            else:
                merged += merge(entry, whole)
        return merged

    def _merge_and_mark(self, entry: Arrived, write: Write) -> list[Write]:
        """A write of a field that has expired early has no effect here. Without a mark, a datacenter that catches up
        from this shard would claim that write, and would not learn that its own value is older."""
        merged = self._merger.merge(entry, write)
        if write[KIND] not in (MODIFY, CREATE) or self._merger.awaits_value(entry, write[KEYS][0]):
            return merged
        return [*merged, reminder_of((EXPECT, write[DATABASE], write[KEYS], b"", b"", 0))]

    def _is_marked(self, entry: Arrived, key: bytes) -> bool:
        marks, seen = self._marks[key], {**entry.seen, entry.origin: entry.number}
        is_contained = marks.contains.get(entry.origin, 0) >= entry.number
        return is_contained or bool(marks.unseen(seen) or marks.unseen_value(seen))

    def _merge_marked(self, entry: Arrived, write: Write) -> list[Write]:
        key = write[KEYS][0]
        marks = self._marks[key]
        if not self._is_marked(entry, key):
            return self._merger.merge(entry, write)
        if marks.contains.get(entry.origin, 0) >= entry.number:
            return []
        may_have_it = entry.origin in marks.writes and marks.writes[entry.origin].number > entry.number
        if may_have_it and write[KIND] == MODIFY:  # see Positions.may_have_copied
            self._want(entry, key, entry.place, True)
            return []
        self._want(entry, key, entry.place, False)
        self.evicted.note_unmerged(key)
        unseen = marks.unseen(seen := {**entry.seen, entry.origin: entry.number})
        if is_replaced := marks.has_overwrite(seen):  # the sender's value would then undo a deletion
            entry = entry.without_keys()
        if any(one.clock for one in unseen):  # those writes may have removed the key's last element
            self._merger.expected[key] = None
        may_undo = write[KIND] == OVERWRITE or self._datastore.conflicts().is_trim(write)
        is_outdated = any((one.clock if may_undo else one.overwritten) > entry.time for one in unseen)
        if is_outdated and write[KIND] != EXPECT:
            self._host.note_conflict(key, self._datastore.conflicts().kind(write), "dropped")
        if (rules := self._datastore.flush_rules) and all(one.overwritten <= entry.time for one in unseen):
            latest = max((one.clock for one in unseen), default=0)
            is_earlier = is_outdated or (latest > entry.time and key not in self._window.omitted)
            merged = self._merger.merge(entry, write)
            return rules.beside_unknown(merged, is_earlier) if unseen else merged
        # A write without effect would leave no mark, and its sender would take it for skipped.
        merged = [] if is_outdated else self._merger.merge(entry, write)
        is_marked = not is_outdated and write[KIND] in (MODIFY, CREATE) and (is_replaced or merged)
        return [*merged, (CANCELLED, write[DATABASE], write[KEYS], b"", b"", 0)] if is_marked else merged

    def take_page(self, entry: Arrived, writes: Sequence[Write], sync: Sync) -> list[Merged]:
        """Merge a page from a leader of release 0.3.0."""
        self._sender, taken = entry, list[Write]()
        for key, own in by_first_key(writes).items():
            window = self._window.keys.get(key) or KeyWindow()
            if window.unseen(entry.origin, entry.seen) or window.has_later_value(entry.origin, entry.seen, entry.clock):
                if sync is not Sync.ADDS:
                    self._want(entry, key, entry.place, True)
            else:
                taken += own if sync is Sync.REPLACES else self._datastore.if_absent(own)
                self._values[key], self._merger.expected[key] = sync is not Sync.REPLACES, None
        return [(taken, entry.clock, pack((entry.seen, Lifetime().packed)), FROM_REMOTE_VALUE)] if taken else []

    def note_missing(self, missing: MissingValues) -> None:
        """Update the missing values. Call this before the transaction, whose record claims the skipped writes."""
        missing.remove(self._values)
        for key, (place, is_needed, _) in self._merger.to_want.items():
            if is_needed:
                missing.add(key, place, is_reload=key in self._merger.to_reload)

    # ---- whole values

    def _take_value_request(self, entry: Arrived, key: bytes, place: int, is_needed: bool, form: int) -> None:
        if place != place_of(self._own):
            return
        window, seen = self._window.keys.get(key) or KeyWindow(), entry.seen.get(self._own, 0)
        writers = set(map(place_of, window.skipped or ())).difference(self._absent, [entry.place] if is_needed else ())
        if is_needed:  # that writer may pass the request on to the sender, which would then ask again for ever
            had = {one: self._seen_by.get(one, {}).get(self._own, 0) for one in writers}
            writers = {one for one in writers if not window.has_asked_in_vain(one, had[one])}
        if writers:  # its value would claim the latest write without having it; the writer's goes to all datacenters
            self._want(entry, key, writers.pop(), False)
        elif self._is_filling:  # its value may be only a part
            self._want(entry, key, entry.place, True)
        elif not is_needed and (window.awaits_value(seen) or self._merger.to_want.get(key, (0, 0))[WANTED_IS_NEEDED]):
            pass  # the answer to this shard's request goes to all datacenters
        elif not is_needed and (supplier := self._missing.supplier_of(key)):
            self._stale.ask(entry, key, supplier, OFFER, is_reload=self._missing.awaits_reload(key))
        else:
            needed, before = self.to_send.get(key, (False, OFFER))
            self.to_send[key] = needed or is_needed, max(before, form)

    def _find_early(self, entry: Arrived, sent: Sequence[Write]) -> Job[None]:
        assert self.source is not None
        until_ms = early_expiry.doubted_until_ms(self._env, self._copy, self.source, place_of(self._own), entry.clock)
        self._early = set()
        if until_ms:
            values = {write[KEYS][0]: value for write in sent if (value := unpack(write[EXPECTED])[1])}
            self._early = yield from early_expiry.incomplete(self._datastore, values, until_ms, self._merger.now_ms)

    def _may_be_lost(self, entry: Arrived, key: bytes, fields: SentValue) -> bool:
        """Return whether the sender sends the value unasked, and may have evicted the key or expired some of it
        early. Its deletions arrive as writes."""
        _, writes, _, _ = fields
        if not (entry.place in self.evicted.places or key in self._early):
            return False
        window, supplier = self._window.keys.get(key) or KeyWindow(), self._missing.supplier_of(key)
        if supplier == entry.place or window.has_asked_in_vain(entry.place, UNLIMITED):
            return False
        is_evicted = entry.place in self.evicted.places and repeats.is_removal(self._datastore, writes)
        is_asked = self._merger.to_want.get(key, (0,))[WANTED_PLACE] == entry.place
        return is_evicted or not (is_asked or supplier in self._absent or key in self.doubted)

    def _take_value(self, entry: Arrived, key: bytes, fields: SentValue) -> list[Merged]:
        needed_at, writes, contains, age = fields
        if (awaited := awaited_by(age)) == place_of(self._own):  # the value is missing a write of this shard
            if self._missing.supplier_of(key) != entry.place:
                self._take_value_request(entry, key, awaited, True, WHOLE)
                return []
            awaited = 0
            self._stale.note_mutual_wait(entry, key, is_offer=not writes)
        theirs, lifetimes, now = Lifetime.unpacked(age), self._merger.lifetimes, self._now_us
        is_everywhere = needed_at == EVERYWHERE and not has_lost_entries(self._origins, entry)
        is_needed = needed_at == place_of(self._own) or is_everywhere
        window = self._window.keys.get(key) or KeyWindow()
        seen = {one: max(entry.seen.get(one, 0), contains.get(one, 0)) for one in (*entry.seen, *contains)}
        marks, known = self._marks.get(key), joined(seen, {entry.origin: entry.number})
        unnamed = [Mark(0)] if key in self.doubted else marks.unseen(known) if marks else []
        unseen, has_latest = window.unseen(entry.origin, seen), covers(known, window.skipped or {})
        if needed_at != AS_VALUE and self._returns_own(entry, key, age, unseen, has_unnamed=bool(unnamed)):
            return []
        if self._may_get(unnamed):  # they cannot be repeated on top of it, so a later value needs them
            request = entry.place, is_needed and bool(self._missing.supplier_of(key)), WHOLE
            # Each answer goes to all datacenters, so a request for each value would double their number.
            if request not in window.unseen_requests(self._own, max(entry.seen.get(self._own, 0), self._supplied)):
                if request[WANTED_IS_NEEDED] and self._missing.awaits_reload(key):
                    self._merger.reload(entry, key, entry.place, WHOLE)
                else:
                    self._want(entry, key, *request)
        has_later = self._stale.has_later_value(entry, key, window, self._own)
        if unnamed or has_later or (marks and marks.unseen_value(known) > entry.clock):
            return []
        wins = window.skipped == {entry.origin: entry.number}  # it is the result of the latest write; see results.py
        is_replaced = any(item.write[KIND] in (OVERWRITE, RELOAD) for item in unseen)
        if not wins and (is_replaced or ((unseen or not has_latest) and not is_needed)):
            if unseen and self._window.has_third:  # a third one may take it; if the sender is lost, the request remains
                self._want(entry, key, entry.place, False)
            return []
        if not writes:
            is_outdated = bool(unseen) and not wins and self._window.has_third  # so the whole value would be ignored
            self._want(entry, key, entry.place, False, OFFER if is_outdated else WHOLE)
            return []
        self._values[key], self._merger.expected[key] = False, None
        awaited, is_reload = self._end_wait(entry, key, awaited, age, seen)
        self._contains[key] = seen
        if marks:  # not before: the key's own value may be sent, and must claim no write of an ignored one
            marks.contains = seen
        if not (unseen or marks) and self._merger.to_want.get(key, ())[:WANTED_FORM] == (entry.place, True):
            del self._merger.to_want[key]  # it has the writes that this transaction has skipped
        if awaited:
            self._stale.wait(entry, key, awaited, writes, is_reload=is_reload)
        standing = repeats.standing(self._datastore, window, unseen, theirs, now) if unseen and not wins else []
        if (standing or wins) and self._window.has_third and has_latest:
            self._merger.to_offer.add(key)  # the datacenters with those writes have ignored the value
        standing = repeats.without_losers(self._datastore, window, standing) if has_latest else standing
        lifetime = lifetimes.replace(key, theirs, min((item.clock for item in standing), default=None), now)
        has_all = self._datastore.merges_every_write or not (is_needed or window.has_skipped)
        timestamp = 0 if has_all and window.items and not (marks and marks.writes) else entry.clock
        again = repeats.unexpired(self._datastore, window, standing, now // 1000)
        value = [(MODIFY if at else OVERWRITE, *write[1:]) for at, write in enumerate(writes)]
        repeated = repeats.repeated(self._datastore, value, again, now // 1000)
        return [(repeated, timestamp, pack((seen, sent_lifetime(lifetime, False, awaited))), FROM_REMOTE_VALUE)]

    def _end_wait(self, entry: Arrived, key: bytes, awaited: int, age: Sequence[int], seen: Seen) -> tuple[int, bool]:
        """Call this when the key takes a value that names that supplier. Return the place for which the key must wait
        again, or 0, and whether only for a reload."""
        own = self._stale.still_awaited(entry, key, remote_origins(self._origins), seen)
        self._reloaded.update([key] if self._missing.awaits_reload(key) else ())
        self._missing.remove((key,))
        if awaited and not (own and awaits_reload(age)):
            return awaited, awaits_reload(age)
        return own, key in self._reloaded

    def _returns_own(
        self, entry: Arrived, key: bytes, age: Sequence[int], unseen: Sequence[Item], *, has_unnamed: bool
    ) -> bool:
        """Send the key's own value in return if it is better than the sent one, and say so. See lifetime.pyx."""
        own, theirs = self._merger.lifetimes.of(key, now := self._now_us), Lifetime.unpacked(age)
        is_exact = not (unseen or has_unnamed) and is_of_exact_value(age)
        may_outlast = not is_exact and (theirs.has_no_deadline or not self._awaits_only_writer(entry, key))
        is_claimed = not (has_unnamed or self._datastore.flush_rules) and all(one.clock < own.decided for one in unseen)
        is_later = is_claimed and own.has_later_write(theirs, entry.clock, now)
        if not (is_later or (may_outlast and own.outlasts(theirs, now))):
            return False
        self.to_send[key] = True, PORTABLE if self.to_send.get(key, ())[1:] == (PORTABLE,) else WHOLE
        if not own.has_expired(now):
            self._stale.end_wait(entry, key)
        return True

    def _awaits_only_writer(self, entry: Arrived, key: bytes) -> bool:
        """Return whether the key waits for the sender's value, and no other datacenter is known to have written it.
        The window may have dropped such a write. A value that a renewal has found missing shows that there was one."""
        items = (self._window.keys.get(key) or KeyWindow()).unseen(0, {})
        writers = {item.origin for item in items} | self._marks.get(key, Marks()).known_beyond({}).keys()
        return self._missing.supplier_of(key) == entry.place and all(place_of(one) == entry.place for one in writers)

    def _may_get(self, missing: Sequence[Mark]) -> bool:
        """Return whether the sender is missing writes that its next value may have. A sender that waits for an operator
        gets no writes of unknown keys. Its later catch-up compares all keys, and sends the results."""
        is_waiting = self._status is not None and self._status.catching_up == CatchingUp.WAITS
        return bool(missing) and not (is_waiting and any(not one.clock for one in missing))

    # ---- after the transaction

    def finish(self, executed: Executed, failed: Sequence[bytes]) -> Job[list[Write]]:
        """Return the writes that tell the other datacenters which whole values are wanted, and those that were."""
        datastore, entry = self._datastore, self._sender
        assert entry is not None
        sender, absent, doubtful = entry.place, set(executed.absent), dict.fromkeys(executed.doubtful)
        self._merger.now_ms = self._host.wall_us() // 1000  # a deadline may have passed during the transaction
        for key in doubtful:  # a needed value would mark the key as missing a write
            self._want(entry, key, sender, False)
        unasked = dict.fromkeys(sorted(self._merger.to_offer), (False, OFFER))
        present, outdated = {key for key, _ in executed.present.items()}, set(executed.outdated)
        outdated.update(key for key in executed.uncreated if self._merger.expected.get(key) is not None)
        for key, has_existed in self._merger.expected.items():
            if key in outdated or self._merger.has_no_deadline(key, key in absent):
                self._want(entry, key, sender, True)
            elif has_existed and key in absent:
                self._want(entry, key, sender, not self._merger.may_precede_creation(key), WHOLE)
            elif has_existed is False and key in present and self._merger.awaits_value(entry, key):
                self._want(entry, key, sender, False)  # it may exist only because its deadline was lost with a field
            elif has_existed is False and key in present and not self._is_filling:
                unasked[key] = True, WHOLE
        if existing := {key for key in failed if self._values.get(key)}:
            existing.difference_update((yield from datastore.missing(sorted(existing))))
        for key in failed:
            if key in existing or self._is_refused_again(key):
                continue
            if key in self._reloaded:
                self._merger.reload(entry, key, sender, PORTABLE)
            else:
                self._want(entry, key, sender, True, PORTABLE if key in self._values else WHOLE, key in doubtful)
        if self.evicted.places and not (self._is_filling or self._is_copying):
            sent = yield from self.evicted.settle(present)
            unasked |= {key: max(how, unasked.get(key, how)) for key, how in sent.items()}
        self.to_send = {key: how for key, how in unasked.items() if not self._missing.supplier_of(key)} | self.to_send
        for key, (_, is_incomplete, _) in self._merger.to_want.items():
            is_needed, _ = self.to_send.get(key, (True, WHOLE))
            if is_incomplete and not is_needed:
                del self.to_send[key]  # its value would claim the writes that were not merged
        return (yield from self._notes(entry, absent))

    def _notes(self, entry: Arrived, absent: Collection[bytes]) -> Job[list[Write]]:
        datastore, lifetimes, sender = self._datastore, self._merger.lifetimes, entry.place
        writes: list[Write] = []
        for is_portable in (False, True):
            keys = [key for key, (_, form) in self.to_send.items() if (form == PORTABLE) is is_portable]
            values = by_first_key((yield from datastore.values(keys, is_portable, self._merger.now_ms)))
            if keys:
                yield from datastore.verify()
            now = self._host.wall_us()  # a key may have expired just before it was read
            for key, own in values.items():
                if self._stale.is_known(key, own):
                    continue
                history = self._marks.get(key) or self._window.keys.get(key) or KeyWindow()
                contains = self._contains.get(key, history.contains)
                is_needed, form = self.to_send[key]
                is_offer = form == OFFER and sum(len(write[COMMAND]) for write in own) > OFFERED_BYTES
                lifetime = lifetimes.of(key, now, key in absent)
                lifetime.note_read(None if repeats.is_removal(self._datastore, own) else own[0][DEADLINE], now)
                is_needed &= bool(contains) or self._is_copying or not has_unclaimed_copies(self._origins, entry.seen)
                needed_at, sent = sender if is_needed else None, () if is_offer else own
                is_exact = not (self._is_copying or self._is_filling) and self._merger.is_exact(key, self._marks)
                awaited = self._stale.note_sent(entry, key, own, has_expired=lifetime.has_expired(now))
                writes.append(sent_value(key, sent, needed_at, contains, lifetime, is_exact=is_exact, awaited=awaited))
        for key, (place, is_needed, form) in self._merger.to_want.items():
            self._host.count("log_merge_conflicts")
            for asked in self._stale.places_to_ask(entry, key, place, is_needed=is_needed):
                lifetime, is_reload = lifetimes.of(key, self._now_us, key in absent), key in self._merger.to_reload
                writes.append(wanted(key, (asked, is_needed, form), lifetime, is_reload=is_reload and is_needed))
        return writes

    def _is_refused_again(self, key: bytes) -> bool:
        """Return whether the datastore refuses the value's portable form too, so that asking again would never end."""
        window = self._window.keys.get(key)
        requests = [item.write for item in window.items if item.write[KIND] == WANTED] if window is not None else []
        if key in self._values and requests and unpack(requests[-1][EXPECTED])[WANTED_FORM] == PORTABLE:
            self._host.count("log_incomplete_merges")
            return True
        return False
