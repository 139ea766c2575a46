"""What a shard does with a whole value from a catch-up.

    the value has no write that the key is missing       it is ignored
    the source has skipped a write, has asked for its    it is ignored, and the source gets the key's value
      result, and has no later write
    the key has no write that the value is missing       the value replaces the key, whatever the clocks say
    the log has the key's other writes, and they         the value replaces the key, and those writes are repeated on
      only modify it                                       top of it, except a trim before the source's write
    the same, but only a floor names a write of the      it is ignored, and the source gets the key's value
      source, and repeating may give another result
    another shard may be able to repeat one side's       it is skipped until the source has both sides; see
      writes                                               deferrals.py
    the source's key has expired, and this side has      it is ignored, and the source gets the key's value
      replaced that deadline
    a cache: the latest write is on a replaced value     the key is deleted, because neither value is right
    otherwise                                            the side with the latest write wins

If an operator has chosen the source, the losing side's writes from before that choice do not count. The source may have
forgotten a later write of any key, so keeping one of them could undo a write of the chosen side.

A shard that takes the positions of a source with a skipped write asks for that write's result too. If the shard
itself has made that write before it became empty, it asks a third datacenter.
A shard that already has that result sends it, because the writer may be lost before it answers.

No write is repeated on a value that may already have it, as after the source has lost the marks of a copied value.

After a conflict, the shard sends its result to all datacenters, as after any conflict that no rule settles. That makes
a third datacenter equal too, which may have merged the same writes one by one.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum
from typing import NamedTuple

from dynomite_mp.protocol.log.entries import KIND, OVERWRITE, RELOAD, Write
from dynomite_mp.protocol.log.messages import RemoteValues
from dynomite_mp.replication.datacenters.deferrals import Deferrals
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, place_of, slot
from dynomite_mp.replication.datacenters.window import Item, KeyWindow


class Mode(Enum):
    MERGES = 0
    FILLS = 1  # the shard began empty, and serves no client until it has all keys
    ADDS = 2  # the source has keys from before its log, or a cache has lost its items; existing keys are kept
    REPLACES = 3  # an operator has given up the writes that the shard cannot name
    RELOADS = 4  # keys have expired early or were evicted; the source lists keys, and the shard asks for missing ones


class Page(NamedTuple):
    place: int
    origin: int
    values: RemoteValues
    mode: Mode
    mine: Seen
    has_history: bool
    """False: the shard had no keys."""
    is_plain: bool
    """A value without marks has no write that the shard will get again."""
    origins: dict[int, int]
    """What the transaction always stores with the page."""
    copied: Mapping[int, int] = {}
    """The source's values may have these writes from an unfinished catch-up."""
    is_last: bool = False
    forks: Mapping[int, int] = {}
    """See rollbacks.py."""
    indexed: Mapping[bytes, Marks] = {}
    """The marks of all writes of the shard's log. Without forks, only of the keys in awaited_writes.py."""
    awaited_keys: Sequence[bytes] = ()
    may_skip: bool = True
    """False: every write has a merge rule, so one that has left no mark had no effect."""
    is_whole: Callable[[Write], bool] | None = None
    """Of a cache: tells whether a write replaces its key's value."""
    sent: set[bytes] | None = None
    """Without history: the keys whose values the shard has sent during this catch-up."""
    deferrals: Deferrals | None = None
    kept: Collection[bytes] = ()
    """The shard's values of these keys stay; see early_expiry.py."""
    kept_fields: Mapping[bytes, Sequence[Write]] = {}
    """These writes follow a taken value and the repeated writes, whose effects they already have."""
    given_up: Mapping[int, int] = {}
    """The vector of the writes that an operator has given up by choosing the source."""
    result: Mapping[int, int] = {}
    """Of the last page: the origins that complete the catch-up."""

    @property
    def stored(self) -> dict[int, int]:
        """The origins of the page's transaction. They are known only when the page has been merged."""
        result = {} if self.deferrals and self.deferrals.has_any else self.result
        return {**self.origins, **self._held, **result}

    @property
    def _held(self) -> dict[int, int]:
        """A source that has lost its marks cannot say which values have the writes of its own unfinished catch-up."""
        known = joined(self.mine, self.values.seen)
        unclaimed = {one: last for one, last in self.copied.items() if last > known[one] and not is_base(last)}
        return {} if covers(self.mine, self.values.floor) else {slot(Slot.HELD, one): n for one, n in unclaimed.items()}


class Verdict(NamedTuple):
    takes: bool = False
    marks: Marks | None = None
    """What the log keeps of the value's history."""
    repeats: Sequence[Item] = ()
    sends: bool = False
    deletes: bool = False
    asks: int = 0
    """The place that has a write which the shard's positions will claim, and which the key may be missing."""
    may_wait: bool = False
    """This verdict drops one side's writes, which another shard may be able to keep. See deferrals.py."""

    def lifetime(self, mine: Seen, theirs: Marks) -> Lifetime:
        """Return the lifetime of the taken value. The time of its latest write is unknown if a new write's is."""
        assert self.marks is not None
        clocks = [0, *(mark.clock for mark in self.marks.writes.values()), *(item.clock for item in self.repeats)]
        is_known = all(mark.clock for mark in self.marks.unseen(mine))
        return Lifetime.of_copy(max(clocks) if is_known else 0, theirs.complete_since)


def judge(
    page: Page, theirs: Marks, ours: Marks, window: KeyWindow, own: int, absent: Collection[int] = (), asked: int = 0,
    *, is_kept: bool = False,
) -> Verdict:  # fmt: skip
    """Decide how to merge a copied value. `ours` are the marks of the writes that `window` does not have, and `own` is
    the shard's origin. `absent` are the places that answer no request. `asked`: the place whose value the key waits
    for; see missing_values.py. `is_kept`: see Page.kept."""
    supplier, seen, is_reload = theirs.supplier, page.values.seen, theirs.is_reload
    has_result = bool(asked) and not (supplier or is_ahead(page.mine, seen, asked))
    verdict = _compare(page, theirs, ours, window, own, absent, has_result=has_result)
    if verdict.takes and is_kept:
        verdict = Verdict(False, verdict.marks, sends=True)
    is_claimed = not is_reload and is_ahead(seen, page.mine, supplier)
    if supplier not in (0, place_of(own), *absent) and (verdict.takes or is_claimed):
        return verdict._replace(asks=supplier)
    if supplier and not asked and verdict == Verdict() and page.mode is Mode.MERGES:
        return Verdict(sends=not is_ahead(seen, page.mine, supplier))
    if not asked or verdict == Verdict() or (has_result and verdict.takes):
        return verdict
    if asked not in absent:
        return verdict._replace(asks=asked)
    # A source that is behind catches up with this shard, and then sends its own value.
    return verdict if verdict.takes or verdict.marks or supplier or has_result else Verdict()


def has_lost_write(page: Page, theirs: Marks, own: int, window: KeyWindow) -> bool:
    """Return whether the source waits for the result of a write that this shard has lost with all its keys. A shard
    may have served before its fill. If its log has replaced the value, that result counts."""
    is_awaited = theirs.supplier == place_of(own) and page.mode is Mode.FILLS
    return is_awaited and not any(item.is_write and _overwrites(item.write) for item in window.items)


def awaits_result(values: RemoteValues, mine: Seen, place: int) -> bool:
    """Return whether the source waits for a value from that place, and has writes that the place has lost."""
    suppliers = (Marks.unpacked(marks).supplier for _, _, marks in values.rows)
    return is_ahead(values.seen, mine, place) and place in suppliers


def is_ahead(vector: Seen, other: Seen, place: int) -> bool:
    return any(place_of(origin) == place and last > other.get(origin, 0) for origin, last in vector.items())


def _may_have_any(page: Page, window: KeyWindow, items: Sequence[Item]) -> bool:
    """Return whether a whole value may have brought the source one of these writes, which its vector is missing."""
    is_copied = len(window.unseen(0, joined(page.values.seen, page.copied))) < len(items)
    return is_copied or any(item.clock < window.unseen_value({}) for item in items)


def _has_skipped(theirs: Marks, ours: Marks, window: KeyWindow, floor: Seen, seen: Seen) -> bool:
    """Return whether the source claims a write that is later than all its marks. After a conflict, its request for that
    write's result names no supplier."""

    def clocks(vector: Seen) -> set[int]:
        return {one.clock for one in window.unseen(0, vector)} | {one.clock for one in ours.unseen(vector)}

    latest = max([theirs.unseen_value({}), *(mark.clock for mark in theirs.writes.values())])
    return max(clocks(floor) - clocks(seen), default=0) > latest


def _misses_result(theirs: Marks, window: KeyWindow, floor: Seen, seen: Seen) -> bool:
    """Return whether the source has skipped the key's latest write, such as RENAME, and has then taken a third
    datacenter's value without it. That value has ended the source's request."""
    if theirs.value is None or not theirs.contains:
        return False
    held = joined(joined(floor, theirs.contains), {theirs.value.origin: theirs.value.number})
    skipped = {one.clock for one in window.unseen(0, held) if one.write[KIND] == RELOAD}
    skipped -= {one.clock for one in window.unseen(0, seen)}
    return max(skipped, default=0) > max((mark.clock for mark in theirs.writes.values()), default=0)


def _compare(
    page: Page, theirs: Marks, ours: Marks, window: KeyWindow, own: int, absent: Collection[int], *, has_result: bool
) -> Verdict:
    """Compare a copied value with the local key. `has_result`: the value has the write that the shard has skipped."""
    floor, mine = page.values.floor, joined(page.mine, ours.contains)
    is_untouched = not (window.items or ours.writes or ours.value)
    if page.is_plain and is_untouched and theirs == Marks():
        return Verdict(True)
    is_wanted, seen = bool(theirs.request), joined(page.values.seen, theirs.contains)
    misses_result = _misses_result(theirs, window, floor, seen)
    may_have_lost_marks = (theirs.is_of_range or not theirs.contains) and not covers(page.mine, floor)
    is_stale = bool(theirs.supplier) and page.mode is Mode.MERGES
    is_wanted &= not theirs.supplier or theirs.supplier in (place_of(own), *absent)  # otherwise that one answers
    theirs.contains, theirs.request, theirs.supplier = seen, 0, 0
    theirs.is_of_range = theirs.is_reload = False
    if page.mode is Mode.ADDS:  # a floor may be that of other keys, and no later catch-up brings what no vector claims
        floor = {one: min(last, seen.get(one, 0)) for one, last in floor.items()}
    if not is_stale:
        theirs.add_unknown({one: last for one, last in floor.items() if not is_base(last)})
    if page.mode is Mode.FILLS and is_untouched:
        return Verdict(True, theirs, sends=is_wanted)
    unseen, new_value = theirs.unseen(mine), 0 if is_stale else theirs.unseen_value(mine)
    unnamed, items = ours.unseen(uncounted := joined(seen, page.given_up)), window.unseen(0, uncounted)
    value = max(ours.unseen_value(seen), window.unseen_value(seen))
    if page.mode is Mode.ADDS:
        return Verdict(not (unseen or new_value or unnamed or items or value))
    # The key may be missing a write that the shard's vector claims. Its value must not answer the source's request.
    is_incomplete = not (unnamed or items) and (has_result or (is_wanted and window.awaits_value(seen.get(own, 0))))
    if not (unseen or new_value or is_incomplete):
        if not any(is_base(last) and not page.mine.get(one) for one, last in floor.items()):
            return Verdict(sends=is_wanted)
        is_kept = bool(is_wanted or unnamed or items or value)
        if page.mode is not Mode.FILLS or value or not items:  # else its writes have built on no value
            return Verdict(not is_kept, sends=is_kept)
    kept = Marks(dict(theirs.writes), theirs.value, 0, seen)
    kept.join(Marks(dict(window.marks.writes) if window.marks else {}, None, 0, ours.contains))
    new = {one: mark.number for one, mark in theirs.writes.items() if mark.number > page.mine.get(one, 0)}
    kept.unlogged = joined(new, window.marks.only_copied if window.marks else {})
    written = [one.clock for one in window.unseen(0, {})] + [one.clock for one in ours.unseen({})] if is_stale else []
    if unseen and max(written, default=0) > max(mark.clock for mark in unseen):
        return Verdict(False, kept, sends=True)
    if page.may_skip and (misses_result or (is_wanted and _has_skipped(theirs, ours, window, floor, seen))):
        return Verdict(False, kept, sends=True)
    if not (unnamed or items):
        if not unseen and value > new_value:  # of two whole values with the same writes, the later one wins everywhere
            return Verdict(False, kept)
        kept.contains = seen
        has_sent = window.has_sent_value(own) or (ours.value is not None and ours.value.origin == own)
        return Verdict(True, kept, sends=is_wanted or bool(unseen and (value or has_sent)))
    is_doubtful = may_have_lost_marks and _may_have_any(page, window, items)
    overwritten = max((mark.overwritten for mark in unseen), default=0)
    overwrites = [item.clock for item in items if (page.is_whole or _overwrites)(item.write)]
    if not (unnamed or is_doubtful or overwrites):
        return Verdict(True, kept, [item for item in items if item.clock > overwritten], True)
    latest = max([*(mark.clock for mark in unnamed), *(item.clock for item in items)])
    takes = max((mark.clock for mark in unseen), default=0) > latest
    replaced = max([0, *overwrites, *(mark.overwritten for mark in unnamed)]) if takes else overwritten
    known = _last_overwrite(theirs) if takes else _last_overwrite(ours, items, overwrites)  # to the winner
    deletes = page.is_whole is not None and replaced > known
    return Verdict(takes or deletes, kept, sends=True, deletes=deletes, may_wait=not (is_stale or page.forks))


def has_given_up(page: Page, ours: Marks, window: KeyWindow) -> bool:
    """Return whether the key has a known write that the source is missing, and that an operator has given up."""
    seen = page.values.seen
    marked = ((origin, mark.number) for origin, mark in ours.known_beyond(seen).items())
    writes = (*marked, *((item.origin, item.number) for item in window.unseen(0, seen)))
    return any(number <= page.given_up.get(origin, 0) for origin, number in writes)


def _last_overwrite(marks: Marks, items: Sequence[Item] = (), overwrites: Collection[int] = ()) -> int:
    """Return the clock of a side's last overwrite. `overwrites` are the clocks of those among its logged `items`.

    A mark also counts a miss as an overwrite, although an earlier item may have arrived since. So the log decides."""
    marked = {mark.overwritten for mark in marks.writes.values()} - {item.clock for item in items}
    return max([0, *marked, *overwrites])


def _overwrites(write: Write) -> bool:
    return write[KIND] in (OVERWRITE, RELOAD)
