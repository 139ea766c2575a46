"""How a leader merges a page of a catch-up. copied_values.py has the rules for each value."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    DEADLINE,
    FROM_REMOTE_VALUE,
    Write,
)
from dynomite_mp.replication.datacenters import repeats
from dynomite_mp.replication.datacenters.arrivals import Arrivals, Merged
from dynomite_mp.replication.datacenters.copied_values import (
    Mode,
    Page,
    Verdict,
    has_given_up,
    has_lost_write,
    is_ahead,
)
from dynomite_mp.replication.datacenters.doubted_values import judge_doubted
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import (
    Marks,
    copied_reply,
    joined,
)
from dynomite_mp.replication.datacenters.merger import WHOLE, Arrived
from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.replication.datacenters.renewals import Renewal
from dynomite_mp.replication.datacenters.window import KeyWindow
from dynomite_mp.replication.log.saved_values import set_aside_losers

PLAIN_REPLY: Final = copied_reply(b"", None, Lifetime().packed)  # of copied values without a history


class CopiedPage(Arrivals):
    """The page that one transaction merges. Its requests and whole values follow as after any entry."""

    def take_copied(
        self, page: Page, marks: Mapping[bytes, Marks], owners: Callable[[bytes], Sequence[int]],
        suppliers: Mapping[bytes, int],
    ) -> Job[list[Merged]]:  # fmt: skip
        """Merge the page. `owners`: see Positions. `suppliers`: see page_rows.chosen."""
        self._given_up: list[bytes] = []  # the keys that lose writes which the shard can name
        merged = self._take_rows(page, marks, owners)
        if not self._env.limits.is_cache:
            yield from set_aside_losers(self._env, self._copy, self._given_up)
        assert self._sender is not None
        for key, place in suppliers.items():
            if place:
                self._stale.wait(self._sender, key, place, ())
            else:
                self.to_send.setdefault(key, (False, WHOLE))
        return merged

    def _take_rows(
        self, page: Page, marks: Mapping[bytes, Marks], owners: Callable[[bytes], Sequence[int]]
    ) -> list[Merged]:
        rules = self._datastore.flush_rules
        is_whole = partial(self._datastore.discards_value, now_ms=0) if rules else None
        page = page._replace(may_skip=not self._datastore.merges_every_write, is_whole=is_whole)
        values, lifetimes, now, own = page.values, self._merger.lifetimes, self._now_us, place_of(self._own)
        self._sender = Arrived(page.origin, values.seen[page.origin], values.clock, values.seen, {}, (), False)
        self._marks.update(marks)
        self._is_copying, plain, merged = True, list[Write](), list[Merged]()
        for key, writes, packed in values.rows:
            if page.mode is Mode.RELOADS:  # the request follows any deletion that the source has yet to merge
                self._merger.reload(self._sender, key, page.place, WHOLE)
                continue
            if page.is_plain and not (packed or page.has_history):
                plain += writes
                self._values[key] = False
                continue
            window = (page.has_history and self._window.keys.get(key)) or KeyWindow()
            ours, theirs = self._marks.setdefault(key, Marks()), Marks.unpacked(packed)
            is_removal = partial(repeats.is_removal, self._datastore, writes)
            renewal = Renewal(self._merger, page, key, theirs, ours, window, own, is_removal)
            others = owners(key) if has_lost_write(page, theirs, self._own, window) else ()
            awaited = Marks(supplier=theirs.supplier, is_reload=theirs.is_reload)  # `judge` removes those
            is_unordered = self._unordered.has_value(self._sender, page, key, theirs)
            is_asked = renewal.is_needed(self._missing)
            verdict = self._judge_value(page, key, writes, theirs, window)
            if is_asked and verdict.marks and self._answers_first(page, key, theirs, window):
                continue
            if verdict.may_wait and page.deferrals and page.deferrals.defers(key, theirs, ours, window):
                continue
            verdict = renewal.corrected(verdict)
            if is_unordered and verdict.marks is not None:
                verdict = verdict._replace(takes=True, sends=True, deletes=True)
            if verdict.takes and verdict.marks is not None:  # before a request marks the value as incomplete
                self._note_copied(page, key, writes, theirs, verdict)
            self._wait_like_source(page, key, writes, awaited, verdict, others)
            if page.sent is not None and (verdict.sends or key in page.sent):
                page.sent.add(key)  # its first value may have replaced this one in the other datacenters
                verdict = verdict._replace(sends=True)
            if verdict.sends or (verdict.takes and key in page.kept_fields):
                self.to_send[key] = is_asked and verdict.marks is None, WHOLE
            self._values |= {key: False} if verdict.takes else {}
            if verdict.marks is None:
                plain += writes if verdict.takes else ()
                continue
            if verdict.sends and verdict.marks.writes:
                self._host.note_conflict(key, "value", "merged" if verdict.repeats else "the later value wins")
            ours.contains = verdict.marks.contains
            reply = copied_reply(key, verdict.marks, lifetimes.of(key, now).packed)
            taken = [rules.deletion(key)] if rules and verdict.deletes else self._with_repeats(writes, window, verdict)
            taken = [*taken, *page.kept_fields.get(key, ())]
            merged.append((taken if verdict.takes else [], values.clock, reply, FROM_REMOTE_VALUE))
        return [(plain, values.clock, PLAIN_REPLY, FROM_REMOTE_VALUE), *merged] if plain else merged

    def _wait_like_source(
        self, page: Page, key: bytes, value: Sequence[Write], theirs: Marks, verdict: Verdict, others: Sequence[int]
    ) -> None:
        """Ask for what the key is missing after that verdict. `others` may have a write that this shard has lost."""
        assert self._sender is not None
        away, own = theirs.supplier if theirs.supplier in self._absent else 0, self._missing.supplier_of(key)
        if away and own and verdict == Verdict(sends=True):
            self._stale.note(key, value)
        elif away and (verdict.takes or (not theirs.is_reload and is_ahead(page.values.seen, page.mine, away))):
            self._stale.wait(self._sender, key, away, value, is_reload=theirs.is_reload)
        if asked := next((one for one in others if one != page.place and one not in self._absent), verdict.asks):
            is_again = asked == own and not verdict.takes and self._missing.awaits_reload(key)
            is_reload = theirs.is_reload if asked == theirs.supplier else is_again
            self._stale.ask(self._sender, key, asked, is_reload=is_reload)

    def _answers_first(self, page: Page, key: bytes, theirs: Marks, window: KeyWindow) -> bool:
        """Return whether the key is skipped until the source has repeated its writes on top of this shard's value."""
        if page.deferrals and page.deferrals.answers(key, page.place):
            self.to_send[key] = True, WHOLE
            return True
        return bool(page.deferrals and page.deferrals.awaits_answer(key, page.place, theirs, window))

    def _with_repeats(self, value: Sequence[Write], window: KeyWindow, verdict: Verdict) -> Sequence[Write]:
        datastore, now_ms = self._datastore, self._merger.now_ms
        own = repeats.folded(datastore, repeats.unexpired(datastore, window, verdict.repeats, now_ms))
        return repeats.repeated(datastore, list(value), own, now_ms) if own else value

    def _judge_value(self, page: Page, key: bytes, value: Sequence[Write], theirs: Marks, window: KeyWindow) -> Verdict:
        """If only a floor says that the source has written the key, this side's value may already be exact."""
        new = theirs.known_beyond(joined(page.mine, self._marks[key].contains))
        written = max((mark.clock for mark in new.values()), default=0)
        ours, asked = self._marks[key], self._missing.supplier_of(key)
        may_keep = page.mode is Mode.MERGES and not (page.forks or page.is_whole or asked)
        verdict = judge_doubted(page, key, theirs, ours, window, self._own, self._absent, asked, self._origins)
        if page.given_up and verdict.takes and has_given_up(page, ours, window):
            self._given_up.append(key)
            verdict = verdict._replace(sends=True)  # a third datacenter may have those writes
        if written and verdict.repeats:  # an earlier trim could remove what the source has added
            is_trim = self._datastore.conflicts().is_trim
            counted = [item for item in verdict.repeats if item.clock > written or not is_trim(item.write)]
            return verdict._replace(repeats=counted)
        if not (verdict.repeats and may_keep):
            return verdict
        is_exact = repeats.are_exact(self._datastore, value, window, verdict.repeats, page.values.seen)
        return verdict if is_exact else verdict._replace(takes=False, repeats=())

    def _note_copied(self, page: Page, key: bytes, value: Sequence[Write], theirs: Marks, verdict: Verdict) -> None:
        """Give the key the lifetime of a taken value. Its deadline counts, unless a repeated write changes that."""
        lifetimes, new = self._merger.lifetimes, verdict.lifetime(page.mine, theirs)
        changed = lifetimes.of(key, self._now_us).changed
        is_changed = any(one.clock == changed for one in verdict.repeats)
        if changed and not (is_changed or page.is_whole or repeats.is_removal(self._datastore, value)):
            new.note_copied_deadline(value[0][DEADLINE], changed)
        lifetimes.replace(key, new, None, self._now_us)
