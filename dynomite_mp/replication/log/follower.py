"""A shard's follower in one epoch: it makes its log a prefix of the leader's, and then applies the leader's entries.

    Follow --> LogInfo --> hand over what only this replica has
                       --> roll back the entries that the leader does not have, or wait to be admitted to a sync
                       --> Ack(resume) --> Append .. Append

The replica's Copier (replication.copy) fetches values meanwhile: those of dirty keys, and those of a sync. A sync
copies only the changed keys if the replica's position is on the leader's history, and the leader knows those keys.

Prior keys are those that predate the log. A replica with such keys follows from the first entry, so that the shard has
a majority at once. Meanwhile it hands its keys to the leader, and then takes the leader's values. It serves no reads
until that is done. Its keys become prior keys again if a later leader may be missing them: that one has another base,
or not the entries of the merge. A sync or a reload would delete them, so both wait for the hand-over.
"""

import logging
from collections import deque
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import FUNCTIONS, UNREAD_CLOCK_MS, Job
from dynomite_mp.protocol.log.entries import AT_ONE, FIRST_SEQ, KEYS, KIND, RELOAD, START, WRITES, Entry, entry_of
from dynomite_mp.protocol.log.messages import Ack, Append, Contents, Follow, Held, Keys, LogInfo, Remains, Replies
from dynomite_mp.protocol.log.unpacking import sliced_entry
from dynomite_mp.replication.copy import FULL, Copier, Goal, Pass, Source
from dynomite_mp.replication.log.dirty_winner import set_aside_deleted, set_aside_recreated
from dynomite_mp.replication.log.early_writes import has_lost_entries
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.hand_over import HandOver
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.lost_writes import LostWrites, drops_commits
from dynomite_mp.replication.log.rebase import FIRST_BEHIND_KEYS, adopt, keep_origins, trim
from dynomite_mp.replication.log.saved_values import keeps_prior_values
from dynomite_mp.replication.log.shards import Shard

log = logging.getLogger("dynomite_mp.io")

APPLY_BYTES: Final = 256 << 10
TRIM_MS: Final = 1000
HAS_FOREIGN_KEYS: Final = (
    "its datastore has keys that are not from this cluster, and they are left alone. To keep them, copy them with "
    "`dynomite-mp import --merge`. Then empty the datastore (FLUSHALL or flush_all), and the node syncs"
)


class Follower:
    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, copier: Copier, source: Source,
        lost_writes: LostWrites, leader: str, epoch: int,
    ) -> None:  # fmt: skip
        self._copier = copier
        self._source = source
        self._lost_writes = lost_writes
        self._env = env
        self._shard, self._name = shard, shard.name
        self._copy = copy
        self.leader = leader
        self.epoch = epoch
        self.is_matched = False  # its log is a prefix of the leader's
        self.needs_sync = False  # and waits to be admitted
        self.is_admitted = False
        self.leader_has_evicted = self.leader_doubts_clock = False
        self.may_reload = False  # evicted keys: no other replica can have more of them than the leader
        self.trouble = ""
        self._log_info: LogInfo | None = None
        self._question = env.host.nonce()  # 0 once it has been answered
        self._asked_ms = self._resumed_ms = self._trimmed_ms = -1e9
        self._hand_over: HandOver | None = None
        self._has_handed_over = self._has_skipped = False
        self._has_kept_origins = False  # since its log was last matched, which may have cut it
        self._has_keys: bool | None = None  # known just before a sync
        self._joined = LogInfo(epoch, (), 0, 0, 0)  # the leader's log when this replica began to follow it
        self._unapplied: deque[bytes] = deque()
        self._received = 0  # while it is matched and no job runs, the entries up to here are in the log or unapplied
        self._round = self._commit = self._keep_from = 0
        self._acked_clean = self._acked_last = self._acked_round = 0
        self._expiry_doubts = -1  # those that the Copier is resolving
        env.applied_us[shard.name] = 0
        self.tick()

    def _send(self, message: Follow | Ack) -> None:
        self._env.send(self.leader, self._name, message)

    def tick(self) -> None:
        now_ms = self._env.now_ms
        if self._question and now_ms > self._asked_ms + self._env.heartbeat_ms:
            self._asked_ms = now_ms
            self._send(Follow(self.epoch, self._question))
        if self.is_matched:
            self._copier.tick()
        if self._hand_over is not None:
            self._hand_over.tick()
        if self.is_matched and now_ms > self._resumed_ms + self._env.limits.silence_ms:
            self._resumed_ms = now_ms  # the last Ack may have been lost, and the leader sends nothing without it
            self._send(Ack(self.epoch, self._copy.clean, self._copy.log.last, self._round, 0))

    # ---- messages

    def on_log_info(self, log_info: LogInfo) -> None:
        if self._question and log_info.number == self._question:
            self._log_info, self._question = log_info, 0
        elif self._question and not log_info.number:  # the leader was not ready for the question before
            self._send(Follow(self.epoch, self._question))
        elif self.is_matched and self._received + 1 < log_info.first:
            self._ask_again()
        elif self.is_matched:
            self._resume()

    def on_append(self, append: Append) -> None:
        if not self.is_matched:
            return
        if append.previous > self._received:
            if self._env.now_ms > self._resumed_ms + self._env.heartbeat_ms / 4:
                self._resume()
            return
        fresh = append.entries[self._received - append.previous :]
        self._unapplied += fresh
        self._received += len(fresh)
        self._round, self._commit = max(self._round, append.round), max(self._commit, append.commit)
        self._keep_from = append.keep_from

    def on_replies(self, message: Replies | Held) -> None:
        if self._hand_over is not None:
            self._hand_over.on_replies(message)

    def _resume(self) -> None:
        self._resumed_ms = self._env.now_ms
        self._send(Ack(self.epoch, self._copy.clean, self._copy.log.last, self._round, self._received + 1))

    # ---- the datastore

    def next_job(self) -> Job[None] | None:
        """Return the follower's next job. Between two jobs the copy is consistent, so this is also where the follower
        acknowledges."""
        copy = self._copy
        if not self.is_matched:
            return self._match(self._log_info) if self._log_info is not None else None
        self._note_commit()
        if copy.dirty and ALL_KEYS in copy.dirty:
            self._ask_again()
            return None
        self._has_kept_origins = self._has_kept_origins or keep_origins(self._env, copy)
        clean, last = copy.clean, copy.log.last
        assert clean <= last and copy.commit <= last
        assert self._received == last + len(self._unapplied)
        has_moved = clean != self._acked_clean or last != self._acked_last
        if has_moved or (self._round != self._acked_round and not self._unapplied):
            self._acked_clean, self._acked_last, self._acked_round = clean, last, self._round
            self._send(Ack(self.epoch, clean, last, self._round, 0))
        if self._is_recovering() or self._source.fetches:
            return self._recovery_job()
        return self._apply(UNLIMITED) if self._unapplied else None

    def _is_recovering(self) -> bool:
        copy = self._copy
        has_doubts = bool(copy.dirty) or copy.has_moved_keys or bool(copy.expired_ms) or bool(copy.misses_evicted_keys)
        return has_doubts or self._hand_over is not None or not self._copier.is_idle

    def _recovery_job(self) -> Job[None] | None:
        copy = self._copy
        if job := self._copy_job():
            return job
        if self._hand_over is not None and (job := self._hand_over.next_job()):
            return job
        is_exact = copy.contents is Contents.EXACT and not (copy.dirty or copy.ballot.has_prior_keys or copy.expired_ms)
        is_exact = is_exact and not copy.ballot.may_have_evicted
        if self._source.fetches and is_exact and (job := self._source.next_job()):
            return job
        most = self._copier.last_to_apply - copy.log.last
        return self._apply(most) if self._unapplied and most > 0 else None

    def _copy_job(self) -> Job[None] | None:
        copy, copier = self._copy, self._copier
        if copy.has_moved_keys:
            copy.has_moved_keys = False
            copier.note_moved_keys()
            if copy.ballot.has_prior_keys:  # keys may have moved behind its own scan too
                self._hand_over_keys(self._joined)
        is_new_doubt = copy.expired_ms not in (0, UNREAD_CLOCK_MS) and self._expiry_doubts != copy.expiry_doubts
        if is_new_doubt and copy.ballot.has_prior_keys and keeps_prior_values(self._env, copy):
            self._expiry_doubts = copy.expiry_doubts  # the keys that it has sent may have expired early at the leader
            self._hand_over_keys(self._joined)
        if self._hand_over is not None and self._hand_over.is_done:
            self._hand_over = None
            copier.start(Goal.MERGE, FULL)
        # Such a leader answers no scan. A waiting fetch would hold back the entries that its successor needs.
        may_scan = copy.expired_ms and not self.leader_doubts_clock
        if copier.goal is Goal.EXPIRY and (self._expiry_doubts != copy.expiry_doubts or not may_scan):
            copier.stop()
        is_due = may_scan and copier.goal is Goal.NONE and self._hand_over is None
        if is_due and not (copy.expires_early or self._env.clock_error_us()):
            self._expiry_doubts = copy.expiry_doubts
            copier.start(Goal.EXPIRY, [Pass(own, Keys.EXPIRING, copy.expired_ms, own) for own in (False, True)])
        if copier.goal is Goal.SYNC and self.leader_has_evicted and not copy.ballot.may_have_evicted:
            copy.promise(may_have_evicted=True)
        if copier.goal is Goal.EVICTED and not self.may_reload:
            copier.stop()
        if copy.misses_evicted_keys and copier.goal is Goal.NONE and self.may_reload:
            copier.start(Goal.EVICTED, [Pass()])
        if copier.is_done:
            return self._finish()
        return copier.next_job(may_scan=self.is_admitted or copier.goal is not Goal.SYNC)

    def _finish(self) -> Job[None]:
        copy, goal = self._copy, self._copier.goal
        self._copier.stop()
        if goal is Goal.MERGE:
            log.info("shard %s: this replica's keys are merged with the leader's", self._name)
            copy.promise(has_prior_keys=False, merged_through=copy.log.last)
        elif goal is Goal.EVICTED:
            log.info("shard %s: the keys that it may have evicted are reloaded", self._name)
            copy.promise(may_have_evicted=False)
        elif goal is Goal.EXPIRY:
            log.info("shard %s: the keys with deadlines are reloaded", self._name)
            copy.expired_ms = 0
        else:
            log.info("shard %s: the sync is complete", self._name)
            copy.contents = Contents.EXACT
        yield from copy.save()
        self._env.has_update = True

    def _ask_again(self) -> None:
        self.is_matched, self._log_info, self._question, self._asked_ms = False, None, self._env.host.nonce(), -1e9
        self._hand_over = None
        self.tick()

    def _match(self, log_info: LogInfo) -> Job[None] | None:
        copy = self._copy
        if copy.contents is Contents.UNKNOWN and self._env.limits.has_prior_keys:
            copy.promise(has_prior_keys=True)
        if copy.contents is Contents.UNKNOWN and not copy.ballot.has_prior_keys:
            self.trouble = HAS_FOREIGN_KEYS
            return None
        if copy.contents is Contents.UNKNOWN and not copy.log.last and log_info.first == FIRST_BEHIND_KEYS:
            return adopt(copy, log_info.terms)
        fork = copy.log.common(log_info.terms, log_info.last, log_info.epoch_ids)
        if log_info.empty_at not in (0, copy.ballot.empty_at):  # the former owners ask whichever replica leads later
            has_lost_writes = log_info.has_lost_writes or copy.ballot.has_lost_writes
            copy.promise(empty_at=log_info.empty_at, has_lost_writes=has_lost_writes)
        if drops_commits(copy, log_info, fork) and not self._env.limits.is_cache:
            copy.promise(has_lost_writes=True)
        self._has_skipped |= self._hand_over is not None and self._hand_over.has_skipped
        if job := self._lost_writes.before_following(log_info, hands_over=not self._has_skipped):
            return job
        copy.log.drop_detached()
        if merges_again := not self._has_handed_over and self._may_have_prior_keys(log_info, fork):
            copy.promise(has_prior_keys=True)
            self._copier.stop()
        is_known = (copy.has_position or self._copier.goal is Goal.SYNC) and ALL_KEYS not in copy.dirty
        is_known = is_known and fork + 1 >= copy.log.first  # what it holds, and what it has to undo
        needs_sync = not is_known or fork + 1 < log_info.first
        may_delete = needs_sync or fork < copy.log.last or bool(copy.dirty)
        may_delete = may_delete or (merges_again and keeps_prior_values(self._env, copy))
        has_own = (copy.ballot.unmerged_from and fork < copy.log.last) or (copy.ballot.has_prior_keys and may_delete)
        if (has_own or has_lost_entries(copy, fork)) and not self._has_handed_over:
            if self._hand_over is None:
                self._hand_over = HandOver(self._env, self._shard, copy, self.leader, log_info, fork)
            if not self._hand_over.is_done:
                return self._hand_over.next_job()
            self._hand_over, self._has_handed_over = None, True
        if not needs_sync:
            return self._join(log_info, fork)
        if not self.is_admitted:
            self._env.has_update |= not self.needs_sync
            self.needs_sync, self._has_keys = True, None
            return None
        if self._has_keys is None:
            return self._look_for_keys()
        is_listed = is_known and copy.has_position and log_info.known_after is not None and fork >= log_info.known_after
        is_listed = is_listed and not copy.ballot.has_prior_keys and copy.ballot.base == log_info.base
        if is_listed and fork < copy.log.last:
            return self._roll_back(fork)
        passes = [Pass(False, Keys.CHANGED, fork)] if is_listed else FULL[: 1 + self._has_keys]
        return self._begin_sync(log_info, passes)

    def _may_have_prior_keys(self, log_info: LogInfo, fork: int) -> bool:
        """If the leader's history does not reach back, a hand-over would bring deleted keys back."""
        ballot = self._copy.ballot
        known_after = log_info.first - 1 if log_info.known_after is None else log_info.known_after
        is_undone = known_after <= max(fork, FIRST_BEHIND_KEYS - 1) and fork < ballot.merged_through
        return is_undone or ballot.base not in (0, log_info.base)

    def _look_for_keys(self) -> Job[None]:
        self._has_keys = yield from self._copy.has_keys()
        self._ask_again()  # the leader's log has moved on while this replica waited

    def _roll_back(self, fork: int) -> Job[None]:
        self._env.host.count("log_rollbacks")
        self._renew_origin()
        yield from self._copy.roll_back(fork)
        self._lower_unmerged(fork)

    def _join(self, log_info: LogInfo, fork: int) -> Job[None]:
        copy = self._copy
        if fork < copy.log.last:
            yield from self._roll_back(fork)
        if not copy.log.last and log_info.last > 1:  # libraries are not in the log
            copy.mark_dirty([FUNCTIONS], 1)
        if self._copier.goal is Goal.SYNC and copy.ballot.base != log_info.base:
            copy.promise(base=log_info.base)
            self._copier.sync_all_keys()
        elif copy.ballot.has_prior_keys or copy.ballot.base != log_info.base:
            copy.promise(has_prior_keys=True, base=log_info.base)
            self._hand_over_keys(log_info)
        self._start(log_info)

    def _hand_over_keys(self, log_info: LogInfo) -> None:
        self._hand_over = HandOver(self._env, self._shard, self._copy, self.leader, log_info, None)
        self._copier.stop()

    def _start(self, log_info: LogInfo) -> None:
        self._copy.log.take_epoch_ids(log_info.epoch_ids)
        self._joined, self._received, self._has_kept_origins = log_info, self._copy.log.last, False
        self._unapplied.clear()
        self._copier.follow(self.leader, log_info)
        self._env.has_update |= self.needs_sync
        self._log_info, self._has_keys, self.is_matched, self.needs_sync = None, None, True, False
        self._resume()

    def _renew_origin(self) -> None:
        """Choose a new origin for unmerged entries. The sequence numbers of the entries that it has handed over are
        about to be used again."""
        if self._has_handed_over and self._copy.ballot.unmerged_from:
            self._copy.promise(unmerged_origin=self._env.host.nonce())

    def _lower_unmerged(self, last: int) -> None:
        """Mark the entries after `last` as unmerged. The leader has those writes now, but it can still be replaced
        before it commits them."""
        if self._copy.ballot.unmerged_from > last + 1:
            self._copy.promise(unmerged_from=last + 1)

    def _forget_unmerged(self) -> None:
        if self._copy.ballot.unmerged_from:
            self._copy.promise(unmerged_from=0, unmerged_origin=0)
            self._env.has_update = True

    def _begin_sync(self, log_info: LogInfo, passes: Sequence[Pass]) -> Job[None]:
        """Begin a sync. The replica keeps its keys, and loses only its position.

        A datastore without files needs a sync after every restart. So it keeps its log if the leader's continues it.
        Otherwise a rolling restart would leave no replica with the writes that another datacenter or a merge needs."""
        copy, is_full = self._copy, passes[0].which is Keys.ALL
        log.warning("shard %s: %s begins", self._name, "a full sync" if is_full else "a sync of the changed keys")
        self._env.host.count("log_full_syncs", is_full)
        self._env.has_update = True
        self._renew_origin()
        dirty = () if is_full else list(copy.dirty)
        is_emptied = copy.contents is Contents.LOST and not copy.remains  # else one of those entries may be the cause
        copy.mark_lost(Remains.PART)
        self._copier.stop()
        self._source.end_scans()
        copy.commit, copy.origins, copy.expired_ms = 0, {}, 0 if is_full else copy.expired_ms
        yield from copy.save()
        fork = copy.log.common(log_info.terms, log_info.last, log_info.epoch_ids)
        if (is_emptied or copy.datastore.flush_rules) and fork and fork + 1 >= max(log_info.first, copy.log.first):
            copy.log.truncate(fork)
        else:
            copy.log.reset(log_info.terms, log_info.last, log_info.epoch_ids)
        self._lower_unmerged(copy.log.last)
        merged_through = log_info.last if copy.ballot.has_prior_keys else copy.ballot.merged_through
        in_fill_at = (log_info.epoch, log_info.last) if log_info.is_in_fill else START
        copy.promise(base=log_info.base, has_prior_keys=False, merged_through=merged_through, in_fill_at=in_fill_at)
        copy.mark_dirty([FUNCTIONS, *dirty], copy.log.last + 1)
        self._copier.start(Goal.SYNC, passes)
        self._start(log_info)

    def _apply(self, most: int) -> Job[None]:
        if self._joined.has_lost_writes:  # the leader's first entry has its dirty keys
            before = self._joined.terms[-1][FIRST_SEQ] - 1 - self._copy.log.last
            most = self._within_term(most)
            if not before and self._copy.has_position:
                yield from set_aside_deleted(self._env, self._copy, entry_of(self._unapplied[0]))
        copy, copier, packed = self._copy, self._copier, self._take_unapplied(most)
        entries = [sliced_entry(one, Entry) for one in packed]
        if self._joined.has_lost_writes and copy.has_position:
            yield from set_aside_recreated(self._env, copy, entries)
        if self._hand_over is not None:
            yield from self._hand_over.before_applying([entry_of(one) for one in packed])
        yield from copy.apply(entries, packed, not copier.is_idle and copier.goal is Goal.SYNC and copier.is_scanning)
        if (copy.ballot.has_prior_keys or (not copier.is_idle and copier.is_scanning)) and copy.has_position:
            self._doubt_results(entries)
        self._note_applied(entries)

    def _within_term(self, most: int) -> int:
        counts = [first - 1 - self._copy.log.last for _, first in self._joined.terms]
        return min([count for count in counts if 0 < count < most], default=most)

    def _take_unapplied(self, most: int) -> list[bytes]:
        packed: list[bytes] = []
        size_bytes = 0
        while self._unapplied and len(packed) < most and size_bytes < APPLY_BYTES:
            packed.append(self._unapplied.popleft())
            size_bytes += len(packed[-1])
        self._env.note_large(size_bytes)  # a copy may have held the entry back since its arrival
        return packed

    def _note_applied(self, entries: list[Entry]) -> None:
        applied_us = self._env.applied_us[self._name]
        for entry in entries:
            self._env.host.on_written(entry.keys)
            for _, _, timestamp, _, _, source in entry.operations:
                if timestamp > applied_us and source <= AT_ONE:
                    applied_us = timestamp
        self._env.applied_us[self._name] = applied_us

    def _doubt_results(self, entries: Sequence[Entry]) -> None:
        """Mark the results of writes with several keys as dirty. RENAME may have read a key that is not yet copied, and
        the scan does not list its target. Unlike a sync, this replica has executed the write, because it can be elected
        and must then have whole transactions."""
        for entry in entries:
            writes = (write for operation in entry.operations for write in operation[WRITES] if len(write[KEYS]) > 1)
            parts = (part for write in writes for part in self._copy.datastore.by_key(write))
            if keys := [part[KEYS][0] for part in parts if part[KIND] == RELOAD]:
                self._copy.mark_dirty(keys, entry.seq)

    def _note_commit(self) -> None:
        copy = self._copy
        copy.commit = max(copy.commit, min(self._commit, copy.log.last))
        ballot = copy.ballot
        if ballot.unmerged_from and copy.commit >= self._joined.last:
            self._forget_unmerged()
        if not ballot.remembers and copy.clean >= self._joined.last and copy.log.term == self.epoch:
            copy.promise(remembers=True)
        if self._env.now_ms > self._trimmed_ms + TRIM_MS:
            self._trimmed_ms = self._env.now_ms
            trim(self._env, copy, min(self._keep_from, self._source.keep_from))
        copy.log.compact(False)
