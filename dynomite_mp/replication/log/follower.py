"""A shard's follower in one epoch: it makes its log a prefix of the leader's, and then applies the leader's entries.

    Follow --> Outline --> hand over what only this replica has
                       --> roll back the entries that the leader does not have, or wipe for a full sync
                       --> Ack(resume) --> Append .. Append
                                           Fetch --> Values     dirty keys, and the pages of a full sync

Values are applied exactly behind the entry at which the leader read them. A full sync is therefore a reload of all
keys while the log goes on: an entry that meets a key which has not been copied yet finds it missing, and reloads it.

A founder, whose keys predate the log, follows from the first entry, so that the shard has a majority at once. While it
follows, it hands its keys to the leader, and then takes the leader's values. It serves no reads until that is done.
"""

import logging
from collections import deque
from itertools import islice
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import entry_of
from dynomite_mp.protocol.log.messages import Ack, Append, Contents, Fetch, Follow, Outline, Replies, Values
from dynomite_mp.replication.log.hand_over import HandOver
from dynomite_mp.replication.log.local_copy import ALL_KEYS, FIRST_BEHIND_KEYS, LocalCopy
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.surroundings import Surroundings

log = logging.getLogger("dynomite_mp.io")

APPLY_BYTES: Final = 256 << 10
PAGE_BYTES: Final = 1 << 20
PAGE_KEYS_FIRST, PAGE_KEYS_MOST = 16, 2048
TRIM_MS: Final = 1000
RETRY_MS: Final = 5000  # after the datastore has refused values in every form
HAS_FOREIGN_KEYS: Final = (
    "its datastore has keys that are not from this cluster, and they are left alone. To keep them, copy them with "
    "`dynomite-mp import --merge`. Then empty the datastore (FLUSHALL or flush_all), and the node syncs"
)


class Follower:
    def __init__(self, around: Surroundings, shard: Shard, copy: LocalCopy, leader: str, epoch: int) -> None:
        self._around = around
        self._shard = shard
        self._copy = copy
        self.leader = leader
        self.epoch = epoch
        self.is_matched = False  # its log is a prefix of the leader's
        self.trouble = ""
        self._outline: Outline | None = None
        self._question = around.host.nonce()  # 0 once it has been answered
        self._asked_ms = self._fetched_ms = self._resumed_ms = self._trimmed_ms = -1e9
        self._hand_over: HandOver | None = None
        self._has_handed_over = self._is_wiped = False
        self._joined_at = 0  # the end of the leader's log at that time
        self._unapplied: deque[bytes] = deque()
        self._received = 0
        self._round = self._commit = self._keep_from = 0
        self._acked = 0, 0, 0
        self._fetch: Fetch | None = None
        self._values: Values | None = None
        self._cursor: int | None = None  # of a full sync
        self._page_keys = PAGE_KEYS_FIRST
        self._is_portable = False
        self._fetch_again_ms = 0.0
        self.tick()

    def _send(self, message: Follow | Ack | Fetch) -> None:
        self._around.send(self.leader, self._shard.name, message)

    def tick(self) -> None:
        now_ms = self._around.now_ms
        if self._question and now_ms > self._asked_ms + self._around.heartbeat_ms:
            self._asked_ms = now_ms
            self._send(Follow(self.epoch, self._question))
        if self._fetch and not self._values and now_ms > self._fetched_ms + 2 * self._around.limits.silence_ms:
            self._fetch = None
        if self._hand_over is not None:
            self._hand_over.tick()
        if self.is_matched and now_ms > self._resumed_ms + self._around.limits.silence_ms:
            self._resumed_ms = now_ms  # the last Ack may have been lost, and the leader sends nothing without it
            self._send(Ack(self.epoch, self._copy.clean, self._copy.log.last, self._round, 0))

    # ---- messages

    def on_outline(self, outline: Outline) -> None:
        if self._question and outline.number == self._question:
            self._outline, self._question = outline, 0
        elif self._question and not outline.number:  # the leader was not ready for the question before
            self._send(Follow(self.epoch, self._question))
        elif self.is_matched and self._received + 1 < outline.first:
            self._ask_again()
        elif self.is_matched:
            self._resume()

    def on_append(self, append: Append) -> None:
        if not self.is_matched:
            return
        if append.previous > self._received:
            if self._around.now_ms > self._resumed_ms + self._around.heartbeat_ms / 4:
                self._resume()
            return
        fresh = append.entries[self._received - append.previous :]
        self._unapplied += fresh
        self._received += len(fresh)
        self._round, self._commit = max(self._round, append.round), max(self._commit, append.commit)
        self._keep_from = append.keep_from

    def on_values(self, values: Values) -> None:
        if self._fetch is not None and values.number == self._fetch.number and self._values is None:
            self._values = values

    def on_replies(self, message: Replies) -> None:
        if self._hand_over is not None:
            self._hand_over.on_replies(message)

    def _resume(self) -> None:
        self._resumed_ms = self._around.now_ms
        self._send(Ack(self.epoch, self._copy.clean, self._copy.log.last, self._round, self._received + 1))

    # ---- the datastore

    def next_job(self) -> Job[None] | None:
        """Between two jobs the copy is consistent, so this is also where the follower acknowledges."""
        copy = self._copy
        if not self.is_matched:
            return self._match(self._outline) if self._outline is not None else None
        self._note_commit()
        if self._values is not None and self._values.seq < copy.log.last:
            self._fetch = self._values = None
        if self._values is not None and self._values.seq == copy.log.last:
            return self._put(self._values)
        if ALL_KEYS in copy.dirty:
            self._ask_again()
            return None
        if self._hand_over is not None and self._hand_over.is_done:
            self._hand_over, self._cursor = None, 0
        if self._fetch is None and (copy.dirty or self._cursor is not None):
            self._ask_values()
        state = copy.clean, copy.log.last, self._round
        if state != self._acked and (state[:2] != self._acked[:2] or not self._unapplied):
            self._acked = state
            self._send(Ack(self.epoch, *state, 0))
        if self._hand_over is not None and (job := self._hand_over.next_job()):
            return job
        return self._apply() if self._unapplied else None

    def _ask_again(self) -> None:
        self.is_matched, self._outline, self._question, self._asked_ms = False, None, self._around.host.nonce(), -1e9
        self._hand_over = None
        self.tick()

    def _match(self, outline: Outline) -> Job[None] | None:
        copy = self._copy
        if copy.contents is Contents.UNKNOWN and self._around.limits.is_founder:
            copy.promise(is_founder=True)
        if copy.contents is Contents.UNKNOWN and not copy.ballot.is_founder:
            self.trouble = HAS_FOREIGN_KEYS
            return None
        if copy.contents is Contents.UNKNOWN and not copy.log.last and outline.first == FIRST_BEHIND_KEYS:
            return copy.adopt(outline.terms)
        fork = copy.log.common(outline.terms, outline.last)
        needs_sync = not copy.has_position or ALL_KEYS in copy.dirty or fork + 1 < max(outline.first, copy.log.first)
        has_own = (copy.ballot.unmerged_from and fork < copy.log.last) or (copy.ballot.is_founder and needs_sync)
        if has_own and not self._has_handed_over:
            if self._hand_over is None:
                self._hand_over = HandOver(self._around, self._shard, copy, self.leader, self.epoch, fork)
            if not self._hand_over.is_done:
                return self._hand_over.next_job()
            if copy.ballot.unmerged_from:  # its sequence numbers are about to be used again
                copy.promise(unmerged_origin=self._around.host.nonce())
            self._hand_over, self._has_handed_over = None, True
        if self._is_wiped:
            return self._begin_sync(outline)
        return self._wipe() if needs_sync else self._join(outline, fork)

    def _join(self, outline: Outline, fork: int) -> Job[None]:
        copy = self._copy
        if fork < copy.log.last:
            self._around.host.count("log_rollbacks")
            yield from copy.roll_back(fork)
            self._lower_unmerged(fork)
        if copy.ballot.is_founder or copy.ballot.base != outline.base:
            copy.promise(is_founder=True, base=outline.base)
            self._hand_over = HandOver(self._around, self._shard, copy, self.leader, self.epoch, None)
            self._cursor = None
        self._start(outline)

    def _start(self, outline: Outline) -> None:
        self._joined_at, self._received = outline.last, self._copy.log.last
        self._unapplied.clear()
        self._fetch = self._values = self._outline = None
        self.is_matched = True
        self._resume()

    def _lower_unmerged(self, last: int) -> None:
        """The leader has those writes now, but it can still be replaced before it commits them."""
        if self._copy.ballot.unmerged_from > last + 1:
            self._copy.promise(unmerged_from=last + 1)

    def _forget_unmerged(self) -> None:
        if self._copy.ballot.unmerged_from:
            self._copy.promise(unmerged_from=0, unmerged_origin=0)
            self._around.has_news = True

    def _wipe(self) -> Job[None]:
        log.warning("shard %s: full sync from %s", self._shard.name, self.leader)
        self._around.host.count("log_full_syncs")
        self._around.has_news = True
        yield from self._copy.wipe()
        self._copy.promise(is_founder=False)
        self._is_wiped = True
        self._ask_again()  # the leader's log has moved on meanwhile

    def _begin_sync(self, outline: Outline) -> Job[None]:
        copy = self._copy
        copy.log.reset(outline.terms, outline.last)
        self._lower_unmerged(outline.last)
        copy.promise(base=outline.base)
        copy.commit, copy.origins, self._is_wiped, self._cursor = 0, {}, False, 0
        yield from copy.save()
        self._start(outline)

    def _apply(self) -> Job[None]:
        copy, unapplied = self._copy, self._unapplied
        most = self._values.seq - copy.log.last if self._values is not None else len(unapplied)
        packed, size_bytes = list[bytes](), 0
        while unapplied and len(packed) < most and size_bytes < APPLY_BYTES:
            packed.append(unapplied.popleft())
            size_bytes += len(packed[-1])
        entries = [entry_of(one) for one in packed]
        yield from copy.apply(entries, packed)
        for entry in entries:
            self._around.host.on_written(entry.keys)

    def _note_commit(self) -> None:
        copy, limits = self._copy, self._around.limits
        copy.commit = max(copy.commit, min(self._commit, copy.log.last))
        ballot = copy.ballot
        if ballot.unmerged_from and copy.commit >= self._joined_at:
            self._forget_unmerged()
        if not ballot.remembers and copy.clean >= self._joined_at:
            copy.promise(remembers=True)
        if self._around.now_ms > self._trimmed_ms + TRIM_MS:
            self._trimmed_ms = self._around.now_ms
            copy.log.trim(min(self._keep_from, copy.commit + 1), limits.recent_bytes, limits.log_bytes)

    # ---- key reloads and the full sync

    def _ask_values(self) -> None:
        if self._around.now_ms < self._fetch_again_ms:
            return
        is_page = self._cursor is not None and len(self._copy.dirty) < self._page_keys
        keys = [] if is_page else list(islice(self._copy.dirty, self._page_keys))
        cursor = self._cursor if is_page else None
        self._fetch = Fetch(self.epoch, self._around.host.nonce(), keys, cursor, self._page_keys, self._is_portable)
        self._fetched_ms = self._around.now_ms
        self._send(self._fetch)

    def _put(self, values: Values) -> Job[None]:
        copy, fetch = self._copy, self._fetch
        assert fetch is not None
        refused = yield from copy.put(values.writes, values.origins)
        self._fetch = self._values = None
        self._around.host.count(
            "log_synced_keys" if fetch.cursor is not None else "log_reloaded_keys", len(values.writes)
        )
        self._around.host.on_written([write[2][0] for write in values.writes])
        is_large = sum(len(write[3]) for write in values.writes) > PAGE_BYTES
        self._page_keys = max(1, self._page_keys // 2) if is_large else min(2 * self._page_keys, PAGE_KEYS_MOST)
        if fetch.cursor is not None:
            self._cursor = values.cursor
        self.trouble = ""
        if refused and fetch.is_portable:
            self.trouble = f"it cannot take the value of {next(iter(refused))!r:.200}: {copy.refusal}"
            self._fetch_again_ms = self._around.now_ms + RETRY_MS
        self._is_portable = self._is_portable or bool(refused)
        if copy.ballot.is_founder and self._hand_over is None and self._cursor is None and not copy.dirty:
            log.info("shard %s: this replica's keys are merged with the leader's", self._shard.name)
            copy.promise(is_founder=False)
            self._around.has_news = True
        if copy.contents is Contents.LOST and self._cursor is None and not copy.dirty:
            log.info("shard %s: the full sync is complete", self._shard.name)
            copy.contents = Contents.EXACT
            yield from copy.save()
            self._around.has_news = True
