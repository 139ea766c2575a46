"""The source's side of a catch-up between datacenters: it reads pages of whole values with their marks.

A page is read at the end of the leader's log, and is sent when that entry is committed. The cursor travels with the
pages, so the source keeps nothing that a lost message could spoil.

Invariant: a copy of all keys leaves no stale key at the receiver. The scan lists each key that exists throughout. The
receiver then asks about its own keys, and gets each one that is missing or may have been created behind the scan. The
pass over the changed keys cannot stand in for that, because the table can overflow first.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import RESERVED, Write
from dynomite_mp.protocol.log.messages import Keys, RemoteFetch, RemoteValues
from dynomite_mp.replication.copy import Cursor
from dynomite_mp.replication.datacenters import early_expiry
from dynomite_mp.replication.datacenters.homes import moves_in
from dynomite_mp.replication.datacenters.marks import Marks, covers, joined
from dynomite_mp.replication.datacenters.origins import is_base, seq_of
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import by_first_key
from dynomite_mp.replication.log.bulk import VALUES
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, next_page_keys

PAGE_KEYS_MOST, PAGE_BYTES = 512, 512 << 10  # the clients of both sides wait for one page
PAGE_BYTES_MOST = 4 * PAGE_BYTES  # of the values in the datastore's memory
LISTS = Keys.EXPIRING, Keys.NAMES  # their pages have no values
SLICES_PER_PAGE = 8  # of the index; the receiver allows only a few pages in each round trip


@dataclass(slots=True)
class Scan:
    member: str
    fetch: RemoteFetch
    cursor: Cursor | None
    page_keys: int
    index: int = 0
    slices: int = 0


class Supplier:
    def __init__(self, env: Environment, copy: LocalCopy, positions: Positions) -> None:
        self._env = env
        self._copy = copy
        self._positions = positions
        self._scans: dict[int, Scan] = {}  # by the receiver's place
        self._uncommitted: deque[tuple[int, str, str, RemoteValues]] = deque()
        self.last_read = copy.log.number_of(copy.log.last)
        """A catch-up may take a receiver past the entries up to this number."""
        self.has_named_entry = False
        """A receiver may take the number of an entry that is not sent. A third datacenter would wait for that number,
        so a later entry must be sent."""

    def on_fetch(self, member: str, fetch: RemoteFetch) -> None:
        scan = self._scans.get(fetch.place)
        if scan is None or scan.fetch.scan != fetch.scan:
            if not fetch.is_credit:
                self._env.bulk.cancel(member, (self._positions.remote[fetch.place].shard.name, VALUES))
                self._scans[fetch.place] = Scan(member, fetch, fetch.cursor, PAGE_KEYS_FIRST)
        elif fetch.until > scan.fetch.until:
            scan.fetch = scan.fetch._replace(until=fetch.until)

    def next_job(self, clock: int) -> Job[None] | None:
        for place, scan in self._scans.items():
            if scan.cursor is not None and scan.index < scan.fetch.until:
                self._scans[place] = self._scans.pop(place)  # the receivers take turns
                return self._read(scan, clock)
        return None

    def on_commit(self) -> None:
        while self._uncommitted:
            seq, member, shard, values = self._uncommitted[0]
            if seq > self._copy.commit:
                return
            self._uncommitted.popleft()
            self._env.send(member, shard, values)

    def _read(self, scan: Scan, clock: int) -> Job[None]:
        env, copy, positions, fetch = self._env, self._copy, self._positions, scan.fetch
        jumps, remote = env.clock_jumps, positions.remote[fetch.place].shard
        yield from copy.datastore.pause()
        cursor, found = scan.cursor, dict[bytes, Marks]()
        if copy.log.index_slice():
            cursor, found = yield from self._small_page(scan)
        else:
            scan.slices += 1
            if scan.slices % SLICES_PER_PAGE:  # otherwise an empty page shows the progress
                return
        only_lists = fetch.which in LISTS
        keys = [] if only_lists else list(found)
        ahead_ms = env.clock_skews_us().get(scan.member, 0) // 1000 if copy.datastore.counts_by_node_clock else 0
        writes: list[Write] = yield from copy.datastore.values(keys, fetch.is_portable, env.wall_ms() - ahead_ms)
        checks = by_first_key((yield from self._field_checks(list(found))) if only_lists else ())
        yield from copy.datastore.verify()
        if jumps != env.clock_jumps:  # the datastore may have taken keys for expired that are not
            return
        copied = {key for key in keys if found[key].contains}
        for owns, vector in positions.ranges():
            for key in filter(owns, keys):
                found[key].is_of_range = key not in copied
                found[key].contains = joined(found[key].contains, vector)
        last = copy.log.number_of(copy.log.last)
        for key in keys:
            if found[key].through(copy.log.first - 1) is None:
                found[key].gap = None
            if supplier := copy.missing.supplier_of(key):
                found[key].request, found[key].supplier = found[key].request or last, supplier
                found[key].is_reload = copy.missing.awaits_reload(key)
        unmarked, values = Marks(), by_first_key(writes).items()
        rows = [(key, own, b"" if found[key] == unmarked else found[key].packed) for key, own in values]
        rows += [(key, checks.get(key, []), b"") for key in found] if only_lists else ()
        seen = positions.now(fetch.place)
        floor = positions.floor(fetch.place) | {one: last for one, last in seen.items() if is_base(last)}
        moves = moves_in(copy.origins) | positions.flushes_in(copy.origins, fetch.place)
        page = RemoteValues(fetch.scan, scan.index, cursor, seen, floor, clock, moves, rows)
        self.last_read = seen[positions.origin]
        self.has_named_entry |= not scan.index
        scan.cursor, scan.index = cursor, scan.index + 1
        scan.page_keys = next_page_keys(scan.page_keys, writes, PAGE_KEYS_MOST, PAGE_BYTES)
        self._uncommitted.append((copy.log.last, scan.member, remote.name, page))
        self.on_commit()

    def _field_checks(self, keys: Sequence[bytes]) -> Job[list[Write]]:
        datastore = self._copy.datastore
        if datastore.partial_values is None:
            return []
        return (yield from datastore.partial_values.expiring((yield from datastore.expiring(keys, -1))))

    def _small_page(self, scan: Scan) -> Job[tuple[Cursor | None, dict[bytes, Marks]]]:
        """List fewer keys from the same cursor until their values are small enough. The last page does not predict the
        next one, because the changed keys are sorted, and large values often share a prefix."""
        owns = self._env.host.keys_in(self._positions.remote[scan.fetch.place].shard)
        while True:
            cursor, found = yield from self._keys(scan)
            keys = list(filter(owns, found))
            may_shrink = len(keys) > 1 and scan.page_keys > 1
            count = (yield from self._copy.datastore.fitting(keys, PAGE_BYTES_MOST)) if may_shrink else len(keys)
            if count == len(keys):
                return cursor, {key: found[key] for key in keys}
            scan.page_keys = max(1, min(count, scan.page_keys // 2))

    def _keys(self, scan: Scan) -> Job[tuple[Cursor | None, dict[bytes, Marks]]]:
        """Return the next cursor, and the keys of the page."""
        fetch, positions, cursor = scan.fetch, self._positions, scan.cursor
        if fetch.which == Keys.CHANGED:
            rows = self._copy.log.changes.page(cursor if isinstance(cursor, bytes) else b"", scan.page_keys)
            stored = ((key, positions.resolved(row.marks)) for key, row in rows.items() if not key.startswith(RESERVED))
            marked = ((key, positions.restrict(fetch.place, marks)) for key, marks in stored)
            found = {key: one for key, one in marked if _is_changed(one, fetch) or one.request}
            if scanned := fetch.scanned.get(positions.origin):
                seq = seq_of(self._copy.log, scanned)
                same = [key for key, one in found.items() if rows[key].seq <= seq and not one.request]
                for key in set(same).difference((yield from self._copy.datastore.missing(same))):
                    del found[key]
            return max(rows) + b"\0" if len(rows) == scan.page_keys else None, found
        assert isinstance(cursor, int)
        if fetch.keys:
            after, keys = yield from self._asked_keys(fetch, cursor, scan.page_keys)
        else:
            after, keys = yield from self._copy.datastore.scan(cursor, scan.page_keys)
        if keys and fetch.which == Keys.EXPIRING:
            keys = yield from self._copy.datastore.expiring(keys, UNLIMITED)
        if keys and fetch.which in LISTS:
            keys = yield from self._living(keys, scan.member)
        known = positions.marks_of(keys)
        return after or None, {key: positions.restrict(fetch.place, known.get(key, Marks())) for key in keys}

    def _living(self, keys: Sequence[bytes], member: str) -> Job[Sequence[bytes]]:
        """Leave out the keys that would expire at once by that receiver's clock, wholly or in part. It reloads them
        when its clock is set."""
        if (ahead_ms := -self._env.clock_skews_us().get(member, 0) // 1000) <= 0:
            return keys
        now_ms = self._env.wall_ms()
        expired = yield from early_expiry.expiring(self._copy.datastore, keys, now_ms + ahead_ms, now_ms)
        return [key for key in keys if key not in expired]

    def _asked_keys(self, fetch: RemoteFetch, first: int, values_most: int) -> Job[tuple[int, Sequence[bytes]]]:
        """Return the index at which the next page begins, or 0, and the asked keys that the scan may have missed."""
        positions, asked = self._positions, fetch.keys[first:]
        missing, written = set((yield from self._copy.datastore.missing(asked))), set(asked)
        if covers(fetch.have, positions.floor(fetch.place)):
            marked = positions.marks_of(asked).items()
            written = {key for key, marks in marked if _is_changed(positions.restrict(fetch.place, marks), fetch)}
        existing = [at for at, key in enumerate(asked) if key in written and key not in missing]
        end = existing[values_most] if len(existing) > values_most else None
        return first + end if end else 0, [key for key in asked[:end] if key in missing or key in written]


def _is_changed(marks: Marks, fetch: RemoteFetch) -> bool:
    return bool(marks.unseen(fetch.have) or marks.unseen_value(fetch.have))
