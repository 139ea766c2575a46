"""One replica of a shard: which role it has. jobs.py runs that role.

                  hears an elected leader
        no role ---------------------------> follower
          |  ^
          |  +-- loses its leader, its majority or its datastore, or hears of a higher epoch
          +----> candidate --> leader        a majority hears no leader, and election.verdict allows it
          +----> isolated leader             nobody can be elected

Invariants:
- fencing: a message of another epoch than the ballot's has no effect, and the ballot is on disk before it is told;
- a member gives one vote in each epoch;
- only a replica that has read its stored position has a role;
- a follower or an elected leader has the ballot's epoch, and is no candidate. An isolated leader can be a candidate.
"""

import logging
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.ipc.bulletin import DATASTORE_CLOCK, STALLED
from dynomite_mp.protocol.log import messages
from dynomite_mp.protocol.log.entries import RESERVED, SEQ, START, Position
from dynomite_mp.protocol.log.messages import (
    Contents,
    Decision,
    Handicap,
    Remains,
    Role,
    Status,
    Vote,
    VoteRequest,
    isolated_term,
    known,
)
from dynomite_mp.replication.copy import Copier, Goal, Source
from dynomite_mp.replication.datacenters.backlog import first_unnamed
from dynomite_mp.replication.datacenters.origins import MISSED_SWITCH
from dynomite_mp.replication.log import expired_keys
from dynomite_mp.replication.log.diagnosis import Choice, Diagnosis, diagnose
from dynomite_mp.replication.log.dirty_winner import InterimLeader, better_holder, misses_values, set_aside_spoiled
from dynomite_mp.replication.log.election import (
    PRIOR_KEYS,
    Verdict,
    awaited,
    best,
    better_copies,
    covers_commits,
    current_decision,
    decisions_in,
    fencing_epoch,
    has_lost_prior_keys,
    has_only_whole_log,
    has_unlogged_keys,
    has_wrong_writes,
    highest_commit,
    is_new,
    is_on_new_disk,
    isolated_leader,
    may_join,
    may_repeat_epoch,
    preference,
    useful_logs,
    verdict,
)
from dynomite_mp.replication.log.election_timeout import Campaign, ElectionClock, TimedDisk
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.follower import HAS_FOREIGN_KEYS, Follower
from dynomite_mp.replication.log.jobs import Jobs
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.lost_writes import LostWrites
from dynomite_mp.replication.log.missing_entries import MissingEntries
from dynomite_mp.replication.log.rebase import is_empty_cache
from dynomite_mp.replication.log.shards import Shard, has_generation
from dynomite_mp.replication.log.strays import Strays

log = logging.getLogger("dynomite_mp.io")

TOUCHED_MOST: Final = 4096
YIELDED_PERIODS: Final = 2.5
BUSY_SHARE: Final = 0.6  # of a request's timeout: a datastore that is silent for longer is not merely busy
HAS_OTHER_LOG: Final = (
    "%s has the log of another cluster. Decide which data stays. Stop the nodes with the other data, and start them "
    "with an empty data_dir and an empty datastore"
)

AWAITS_EXPIRING_KEYS: Final = (
    "this node's clock may have been wrong, so it waits for %s to supply the keys with deadlines. Repair what "
    "`health` names there, or stop that node and run `recover` to give those keys up"
)


class Replica(Jobs):
    def __init__(self, env: Environment, shard: Shard, has_crashed: bool) -> None:
        host, origins_most = env.host, 4 * len(env.peers.all) + 16
        disk = TimedDisk(env, host.disk(shard))
        copy = LocalCopy(shard.name, host.datastore(shard), disk, origins_most, has_crashed)
        super().__init__(env, shard, copy)
        copy.log.announce_reads(env.note_large)
        self.source = Source(env, shard, self.copy)
        self.strays = Strays(self, host)
        self.source.may_have_changed = self.strays.may_have_changed_values
        self._copier = Copier(env, shard, self.copy, self.source)
        copy.before_replay = partial(set_aside_spoiled, env, copy)
        self._missing = MissingEntries(env, self.copy)
        self._lost_writes = LostWrites(env, self.copy)
        self.is_leaving = False
        # A log that a move has prepared starts on all replicas at once. Two candidates would prolong the pause.
        is_prepared = self.copy.ballot.floor == (self.copy.ballot.epoch, 1) and not self.copy.log.last
        self._yields_ms = env.limits.silence_ms / 2 if is_prepared and shard.members[0] != env.me else 0.0
        self._is_readable = self._can_lead = False
        self._ballot_ms = 0.0  # the next attempt to store a ballot whose write has failed
        self._trouble = ""
        self._leader = ""  # the elected leader that it hears, or itself
        self._leaderless_ms = env.now_ms  # when `_leader` last changed
        self._may_stand_ms: float | None = None  # since when it could win an election
        self._campaign: Campaign | None = None  # while it is a candidate
        self._leave_ms = self._can_lead_ms = 0.0  # when it steps down at the latest; when `_can_lead` last changed
        self._election = ElectionClock(env.heartbeat_ms)  # for `_yields_ms` and `_may_stand_ms` too
        self._clock_error_us = 0
        self._noted_jumps = 0  # of the clock
        self._has_foreign_log = self._has_opened = self._leads_while_ahead = False
        self._compares_backlogs = False  # as the last leader has; see backlog.py
        self._touched: set[bytes] = set()  # see messages.Touch

    def _assert_invariants(self) -> None:
        """Check how the role relates to the other fields. No message and no file can make these fail."""
        role, epoch = self.role, self.copy.ballot.epoch
        assert role is None or self._is_open
        if isinstance(role, Follower):
            assert role.epoch == epoch and role.leader != self._env.me
            assert self._campaign is None
        elif role is not None and role.is_elected:
            assert role.term == epoch and self._leader == self._env.me
            assert self._campaign is None

    # ---- what others see

    @property
    def leader(self) -> str:
        """See Status."""
        return self._leader

    def status(self) -> Status:
        copy, role = self.copy, self.role
        ballot = copy.ballot
        unmerged = copy.log.last + 1 - ballot.unmerged_from if ballot.unmerged_from else 0
        compares_backlogs = self._compares_backlogs or (not self._leader and is_empty_cache(self._env, copy))
        status = Status(
            ballot.log_id, ballot.epoch, self._leader, 0, copy.position, copy.acknowledged,
            copy.log.position_at(copy.commit), copy.contents, bool(copy.dirty), self._is_open and not self.is_resting,
            self._can_lead, max(unmerged, bool(ballot.unmerged_from)), has_prior_keys=ballot.has_prior_keys,
            remains=copy.remains, reach=copy.reach, sync=self._copier.progress if self._needs_sync else 0,
            handicap=self._handicap, decision=ballot.decision if ballot.decision.serial else (),
            is_member=ballot.is_member, can_vote=copy.can_promise, is_reading=self.source.is_reading,
            may_have_evicted=ballot.may_have_evicted or self._evicts, may_predate_shard=self._may_predate_shard,
            likely=copy.likely, may_miss_prior_keys=ballot.has_prior_keys and self._needs_founder,
            named_from=copy.log.indexed_after + 1 if compares_backlogs else 0,
        )  # fmt: skip
        if self._is_open and not self._leader:
            whole = copy.log.detached or copy.log
            end = whole.position_at(whole.last)
            status = status._replace(logged=end if end > status.position else START, can_fetch=self._missing.can_fetch)
        if self._awaits_former_datastore:
            return status._replace(remains=Remains.ELSEWHERE, reach=max(copy.reach, ballot.floor))
        if not isinstance(role, Leader):
            return status
        in_sync = role.readable if self._is_readable else role.readable[1:]
        return status._replace(
            term=role.term,
            in_sync=in_sync,
            has_quorum=role.has_quorum,
            is_full=copy.datastore.is_full,
            lags=role.lags(),
            remote=role.exchange.status() if role.exchange else None,
            admitted=role.admission.member,
            may_repeat=role.may_repeat or (role.is_unclean and role.exchange is not None),
            terms=copy.log.last_terms(role.term),
        )

    @property
    def _needs_founder(self) -> bool:
        return not (self._env.limits.has_prior_keys or self._env.limits.is_cache)

    @property
    def may_be_foreign(self) -> bool:
        return not self._has_opened or self._has_foreign_log or self.copy.contents is Contents.UNKNOWN

    @property
    def library_copies(self) -> int:
        return self._copier.library_copies

    @property
    def _is_chosen(self) -> bool:
        return self.copy.ballot.decision.leader == self._env.me or isinstance(self.role, Leader)

    @property
    def _awaits_former_datastore(self) -> bool:
        """Only an operator knows whether `servers` is wrong. A sole replica overwrites no other one's datastore."""
        has_peers = len(self.shard.members) > 1
        return self.copy.has_keys_elsewhere and has_peers and not (self._is_chosen or self._env.limits.is_cache)

    @property
    def _needs_sync(self) -> bool:
        return isinstance(self.role, Follower) and (self.role.needs_sync or self._copier.goal is Goal.SYNC)

    @property
    def _handicap(self) -> Handicap:
        if self.copy.expired_ms or self._clock_error_us > 0:
            return expired_keys.handicap_of(UNLIMITED if self._clock_error_us > 0 else self.copy.expired_ms)
        is_fit = self.copy.datastore.has_room and not self.copy.misses_evicted_keys
        return Handicap.NONE if is_fit else Handicap.LITTLE_ROOM

    @property
    def _evicts(self) -> bool:
        return self.copy.datastore.evicts and self.copy.datastore.can_keep_all_keys

    @property
    def has_no_whole_copy(self) -> bool:
        """Whether every replica is known to evict, or to have evicted. Only then is an eviction final."""
        statuses, peers = self.statuses(), self._env.peers.all
        absent = awaited(self.shard, statuses, self.copy.ballot.decision)  # evicted keys do not return meanwhile
        last = (statuses.get(one) or peers[one].statuses.get(self.shard.name) for one in absent)
        is_known = all(one is not None and one.may_have_evicted for one in last)
        return is_known and all(one.may_have_evicted is not False for one in statuses.values())

    def clock_ahead_ms(self) -> int:
        """Return by how much this node's clock is ahead of the one that sets the deadlines in the log. That is the
        leader's clock. But if only the leader's is in doubt, it has stepped after those entries were made."""
        error_us = self._env.clock_error_us()
        if isinstance(self.role, Follower) and (error_us or self.copy.expired_ms):
            error_us = self._env.clock_skews_us().get(self.role.leader, error_us)
        return error_us // 1000

    def diagnosis(self) -> Diagnosis | None:
        statuses = self.statuses()
        is_waiting = self.copy.expired_ms and self._leader == self._env.me
        if is_waiting and (absent := [one for one in self._undecided(statuses) if one not in statuses]):
            reason = "the leader's clock may have been wrong, and no reachable replica has its keys with deadlines"
            return Diagnosis(reason, absent, [Choice("the keys with deadlines that only those nodes have", absent)])
        return diagnose(self.shard, statuses, self.copy.ballot.decision)

    def remote_diagnosis(self) -> Diagnosis | None:
        """Return why this leader cannot catch up with another datacenter."""
        return self.role.exchange.catch_up.diagnosis() if isinstance(self.role, Leader) and self.role.exchange else None

    @property
    def trouble(self) -> str:
        """Why this replica does not take part as it should; mostly nothing."""
        if self._has_foreign_log:
            return HAS_FOREIGN_KEYS
        if self._clock_error_us:
            side = "ahead of" if self._clock_error_us > 0 else "behind"
            return f"this node's clock is {abs(self._clock_error_us) / 1e6:.1f} s {side} the others; set the clock"
        if not self._is_connected:
            return "the datastore is not connected"
        if self._is_stalled:
            return STALLED
        if self.copy.misses_evicted_keys and isinstance(self.role, Follower) and not self.role.may_reload:
            return "it may lack evicted keys, and waits for a replica that has them; start all nodes"
        if own := self._trouble or (isinstance(self.role, Follower) and self.role.trouble) or self._copier.trouble:
            return own
        if self.copy.expires_early:
            return DATASTORE_CLOCK
        if self.copy.expired_ms and self._leader == self._env.me and (awaits := self._undecided(self.statuses())):
            return AWAITS_EXPIRING_KEYS % ", ".join(awaits)
        if not self._leader and (awaits := self._awaited_suppliers(self.statuses())):
            return AWAITS_EXPIRING_KEYS % ", ".join(awaits)
        if self.copy.expired_ms:
            return "a clock may have been wrong, so it is reloading the keys with deadlines; wait"
        if self._missing.source and self.role is None:
            return f"it is applying the log of {self._missing.source} before an election; wait"
        others = (one for one in self._env.peers.routes if one in self.shard.members and self._is_other_log(one))
        if not self._leader and (other := next(others, "")):
            return HAS_OTHER_LOG % other
        is_waiting = self._env.now_ms > self._leaderless_ms + self._env.limits.timeout_ms / 2
        if is_waiting and (stuck := self.diagnosis()):
            start = f"start {', '.join(stuck.waits_for)}, or " if stuck.waits_for else ""
            return f"{stuck.reason}; {start}run `dynomite-mp recover`"
        return ""

    @property
    def has_left(self) -> bool:
        """Whether a leaving replica may stop. It stays to vote, because two candidates would tie without it."""
        statuses = self.statuses()
        if statuses.pop(self._env.me).role:
            return False
        leaders = (one for one in statuses.values() if one.role)
        is_led = any(one.role is Role.ISOLATED_LEADER or one.term >= self.copy.ballot.epoch for one in leaders)
        return is_led or not any(one.can_lead for one in statuses.values())

    # ---- the datastore connection

    def on_connection(self, is_connected: bool) -> None:
        self._is_connected, self._open_ms = is_connected, 0.0
        if isinstance(self.role, Leader):
            self.role.report_interrupted()
        self._close("")
        self._set_readable(False)

    def _guarded(self, action: Any, *arguments: Any) -> Any:
        """Run an action, and handle its OSError. Anything that writes the ballot or the log can meet a full disk."""
        try:
            return action(*arguments)
        except OSError as failure:
            self._on_failed_action(failure)
            return None

    def _on_failed_action(self, failure: OSError) -> None:
        self._on_disk_failure(failure)
        self._set_leader("")  # it may have failed to enter the next epoch

    def _on_disk_failure(self, failure: OSError) -> None:
        self._env.has_update |= self._is_open
        self._is_open, self._campaign = False, None
        self._open_ms = self._env.now_ms + self._env.heartbeat_ms
        self._set_role(None)
        self._set_readable(False)
        restart = ", and restart the node" if isinstance(failure, FileNotFoundError) else ""
        self._report(f"its files cannot be written: {failure.strerror}; check the disk of data_dir{restart}")
        with suppress(OSError):  # a disk that refuses even this does not take the datastore's expiries either
            self.copy.note_unstored_clock(max(self._env.wall_ms(), self._env.stepped_back_from_ms))
        with suppress(OSError):  # it is reported already
            self.copy.log.make_room(self.copy.commit + 1, self._env.limits.log_bytes, keeps_keys=bool(self._env.remote))

    def _close(self, trouble: str) -> None:
        """Give up the role and the running job. What the datastore holds is read anew before anything else is done."""
        self._job, self._is_open, self._campaign = None, False, None
        self._set_role(None)
        self._env.has_update = True
        if trouble:
            self._open_ms = self._env.now_ms + (self._env.heartbeat_ms if self._trouble else 0)
            self._report(trouble)

    def _report(self, trouble: str) -> None:
        if trouble != self._trouble:
            log.error("shard %s: %s", self.shard.name, trouble)
        self._trouble = trouble

    def _open(self) -> Job[None]:
        copy, limits = self.copy, self._env.limits
        before = copy.position
        self._copier.stop()  # the datastore may have lost what was copied, and its cursors
        self.source.end_scans()
        try:
            yield from copy.open(self._env.wall_ms() + limits.skew_ms, has_prior_keys=limits.has_prior_keys)
            had_only_copies = copy.ballot.has_prior_keys and self._needs_founder and not copy.datastore.evicts
            if had_only_copies and copy.position == START and not (yield from copy.has_keys()):
                copy.promise(has_lost_writes=True)  # no leader has merged all of them
            yield from self._note_what_it_may_lose()
        finally:
            if copy.position != before or copy.contents is not Contents.EXACT:
                self._set_readable(False)
        self._env.transaction_bytes = copy.datastore.transaction_bytes
        strays = copy.datastore.take_strays()
        if strays and copy.has_position and (copy.dirty or not self._has_opened):  # else it has seen the script's reply
            self._host.on_strays(strays)
        self._is_open, self._has_opened, self._trouble, self._check_ms = True, True, "", self._env.now_ms

    def _mark_strays(self) -> Job[None]:
        return self.strays.mark()

    def _check(self) -> Job[None]:
        """Notice that an operator has emptied the datastore. While the clock is in doubt, it stores its reading."""
        if self.copy.contents is not Contents.UNKNOWN:
            yield from self.copy.datastore.check()
            yield from self._note_what_it_may_lose()
            if self._clock_error_us:
                yield from self.copy.save()
            if self._has_foreign_log and self.copy.has_position and not (yield from self.copy.has_keys()):
                self.copy.mark_lost(Remains.NOTHING)  # it has nothing to give up, so it joins the other log
        elif not (yield from self.copy.has_any_keys()):
            self._is_open = False
            self._set_role(None)

    def _note_what_it_may_lose(self) -> Job[None]:
        if len(self.shard.members) > 1 and self.copy.contents is not Contents.UNKNOWN:  # else no peer has its keys
            yield from self.copy.read_datastore_clock(self._env.limits.skew_ms)
            self._env.has_update |= bool(self.copy.expired_ms)
            if self._evicts:
                self.copy.promise(may_have_evicted=True)

    def reload(self, keys: Sequence[bytes]) -> None:
        """Reload keys whose values in this datastore are in doubt. A follower takes the leader's, and a leader sends
        its own to the followers."""

        def mark() -> Job[None]:
            self.copy.mark_dirty(keys, self.copy.log.last + 1)
            yield from self.copy.save()

        self._tasks.append(mark())

    def remove(self, keys: Sequence[bytes]) -> None:
        """Delete keys that are of no shard of this node."""
        self._tasks.append(self.copy.save(keys))

    def add_task(self, job: Job[None]) -> None:
        """Queue a job to run between two transactions. It is dropped if the connection ends meanwhile."""
        self._tasks.append(job)

    @property
    def has_job(self) -> bool:
        return self._job is not None

    def has_reloaded(self, keys: Sequence[bytes]) -> bool:
        return not self._tasks and self._is_readable and self.copy.dirty.keys().isdisjoint(keys)

    def _touch(self, keys: Sequence[bytes]) -> None:
        def touch() -> Job[None]:
            touched, self._touched = self._touched, set()
            yield from self.copy.datastore.touch(touched)

        if keys and not self._touched:
            self._tasks.append(touch())
        self._touched.update(keys[: TOUCHED_MOST - len(self._touched)])

    def _set_readable(self, is_readable: bool) -> None:
        if is_readable != self._is_readable:
            self._is_readable, self._env.has_update = is_readable, True
            self._host.serve_reads(self.shard, is_readable)

    # ---- messages

    def on_remote_replies(self, sender: str, shard: str, message: messages.Replies) -> None:
        if isinstance(self.role, Leader):
            self._guarded(self.role.on_remote_replies, sender, shard, message)

    def _on_message(self, sender: str, message: Any) -> None:
        role, kind = self.role, type(message)
        if kind is messages.Inquiry:
            if isinstance(role, Leader):
                role.on_inquiry(sender, message)
        elif kind in (messages.RemoteFetch, messages.RemoteValues):
            if isinstance(role, Leader) and role.exchange and getattr(message, "term", role.term) == role.term:
                role.exchange.on_message(sender, message)
        elif kind is messages.Decide:
            self.on_decide(message)
        elif kind is messages.Touch:
            self._touch(message.keys)
        elif sender not in self.shard.members or sender in self.copy.ballot.decision.lost:
            return
        elif kind is VoteRequest:
            self._on_vote_request(sender, message)
        elif kind is messages.Fetch:
            if not self._is_other_log(sender):
                self.source.on_fetch(sender, message)
        elif kind is messages.Values:
            self._copier.on_values(sender, message)
        elif kind is messages.FetchEntries:
            self._missing.on_fetch(sender, message)
        elif kind is messages.Entries:
            self._on_entries(sender, message)
        elif message.epoch != self.copy.ballot.epoch:
            return
        elif kind is Vote:
            if self._campaign is not None:
                self._campaign.votes[sender] = known(Status, message.status)
                self._env.has_update = True
        elif kind is messages.Follow and isinstance(role, Leader) and role.term == message.epoch:
            role.on_follow(sender, message.number)
        elif kind is messages.LogInfo and isinstance(role, Follower) and role.leader == sender:
            role.on_log_info(message)

    def _on_entries(self, sender: str, message: messages.Entries) -> None:
        def apply() -> Job[None]:
            if self.copy.log.detached and self._missing.accepts(sender, message):
                yield from self._lost_writes.before_leading() or ()
            if not self.is_frozen and self._missing.accepts(sender, message):
                self._set_role(None)  # an isolated leader has no entry of its own yet, since the logs match
                self._copier.stop()
                self.copy.log.drop_detached()
                yield from self._missing.apply(message)

        self._tasks.append(apply())

    def _on_vote_request(self, sender: str, request: VoteRequest) -> None:
        ballot, own = self.copy.ballot, self.status()
        is_first = request.position == START and is_new(own)
        if not (ballot.is_member or is_first) or self._has_foreign_log or self._is_other_log(sender):
            return
        if request.epoch > ballot.epoch or (request.epoch == ballot.epoch and ballot.voted_for in ("", sender)):
            self._enter(request.epoch, sender, is_member=True, remembers=ballot.remembers or self._is_first_election())
            if request.position == START:
                self._note_prior_keys()
            self._note_empty_start(request.position)
            self._env.send(sender, self.shard.name, Vote(request.epoch, self.status()))

    def _note_prior_keys(self) -> None:
        """Take note of the keys from before the log, with a vote for a candidate that has no position."""
        copy = self.copy
        if copy.contents is Contents.UNKNOWN:
            copy.promise(has_prior_keys=True)
        elif not copy.ballot.has_prior_keys and any(map(has_unlogged_keys, self.statuses().values())):
            copy.promise(floor=PRIOR_KEYS if copy.ballot.floor == START else copy.ballot.floor)

    def _note_empty_start(self, candidate: Position) -> None:
        """Take note if the shard is about to start empty. The datastores may only have started with the wrong files.
        Another datacenter would refill them."""
        copy, env = self.copy, self._env
        is_empty = candidate == START and copy.contents is Contents.LOST and not copy.remains
        if is_empty and len(self.shard.members) > 1 and not (env.remote or env.limits.is_cache):
            copy.promise(empty_epoch=copy.ballot.epoch)

    def _enter(self, epoch: int, voted_for: str, **changes: Any) -> None:
        """Enter an epoch, and ignore all earlier ones from now on. Another replica's epoch has a candidate, which gets
        time to win. Otherwise two replicas could depose each other in turn."""
        ballot = self.copy.ballot
        assert epoch > ballot.epoch or not ballot.is_member or ballot.voted_for in ("", voted_for)  # one vote per epoch
        if is_later := epoch > ballot.epoch:
            self._election.epochs += 1
            if not isinstance(self.role, Leader) or self.role.is_elected:
                self._set_role(None)
            self._campaign = None
        self.copy.promise(epoch=epoch, voted_for=voted_for, **changes)
        if is_later and voted_for != self._env.me:
            self._yields_ms = self._election.now_ms + YIELDED_PERIODS * self._election.period_ms
        self._env.has_update = True

    # ---- an operator's orders

    def on_decide(self, order: messages.Decide) -> None:
        """Handle an operator's decision. A leader is chosen only where that choice is on offer, because a node has
        replicas of several shards."""
        stuck = self.diagnosis()
        is_offered = stuck is not None and any(choice.leader == order.leader for choice in stuck.choices)
        self.decide(order.lost, order.leader if is_offered else "")
        if isinstance(self.role, Leader) and self.role.exchange:
            self.role.exchange.catch_up.decide(order)
        if order.accepts_loss:
            self.accept_loss()

    def decide(self, lost: Collection[str] = (), leader: str = "") -> None:
        """Declare members lost for good, or name the winner of the next unclean election."""
        self._guarded(self._update_decision)
        before, statuses = self.copy.ballot.decision, self.statuses()
        absent = set(awaited(self.shard, statuses, Decision())) - {self._env.me}
        members = [one for one in self.shard.members if (one in lost and one in absent) or one in before.lost]
        decision = Decision(before.serial + 1, tuple(members), leader if leader in statuses else before.leader)
        if (decision.lost, decision.leader) != (before.lost, before.leader):
            self._guarded(partial(self.copy.promise, decision=decision))
            self._env.has_update = True

    def force_election(self) -> None:
        """Do without every replica that is absent, if the shard is waiting."""
        if (stuck := self.diagnosis()) is not None and stuck.choices:
            statuses = self.statuses()
            present = [one for one, status in statuses.items() if status.is_open]
            leader = max(best(statuses) or present, key=lambda one: self._rank(one, statuses), default="")
            self.decide(awaited(self.shard, statuses, Decision()), leader)

    def accept_loss(self) -> None:
        self._guarded(partial(self.copy.promise, has_lost_writes=False, had_lost_writes=False))

    def _update_decision(self) -> None:
        """Adopt or end a decision about lost members. A decision ends at the other replicas before a lost member counts
        in a majority again. Otherwise one of them could later be elected without it, and would undo what that majority
        has committed. So such a member joins anew, like one on a new disk, and no replica takes over a decision until
        it joins."""
        me, copy = self._env.me, self.copy
        if not (copy.ballot.decision.serial or decisions_in(self._heard_others())):
            return
        decisions = decisions_in(heard := self._heard())
        if me in max(decisions).lost and copy.ballot.is_member:
            self._set_role(None)
            copy.promise(is_member=False, remembers=False, decision=Decision())
            self._campaign, heard[me], self._env.has_update = None, self.status(), True
        decision = current_decision(decisions, heard, self._env.peers.is_current)
        may_take = copy.ballot.is_member or set(decision.lost) <= set(copy.ballot.decision.lost)
        if decision != copy.ballot.decision and (may_take or may_join(self.shard, me, heard, decision)):
            copy.promise(decision=decision)
            self._env.has_update = True

    # ---- its role

    def statuses(self) -> dict[str, Status]:
        """Return the statuses of the replicas of this log that are reachable and not declared lost, and of this one."""
        heard, lost = self._heard(), self.copy.ballot.decision.lost
        return {one: own for one, own in heard.items() if one not in lost or one == self._env.me} if lost else heard

    def _heard(self) -> dict[str, Status]:
        return {self._env.me: self.status(), **self._heard_others()}

    def _heard_others(self) -> dict[str, Status]:
        status_of, name, own = self._env.peers.status_of, self.shard.name, self.copy.ballot.log_id
        return {
            member: status
            for member in self.shard.members
            if (status := status_of(member, name)) and (not own or status.log_id in (0, own))
        }

    def _is_other_log(self, member: str) -> bool:
        status, own = self._env.peers.all[member].statuses.get(self.shard.name), self.copy.ballot.log_id
        return status is not None and 0 not in (status.log_id, own) and status.log_id != own

    def tick(self) -> None:
        if not self.copy.can_promise and self._env.now_ms >= self._ballot_ms:
            self._ballot_ms = self._env.now_ms + self._env.heartbeat_ms
            with suppress(OSError):  # nobody asks for its vote until one of these writes succeeds
                self.copy.store_ballot(self.copy.ballot)
        if self.role is not None:
            self._env.has_update |= self.is_leaving and isinstance(self.role, Leader) and self.role.is_sole
            self._guarded(self.role.tick)

    def reconsider(self) -> None:
        """Take the role that the statuses call for."""
        self._guarded(self._reconsider)
        self._assert_invariants()

    def _reconsider(self) -> None:
        self._note_if_irreplaceable()
        self._watch_clock()
        self._meet_other_log()
        if self._is_open and self.copy.ballot.has_other_datastore and not self.copy.has_keys_elsewhere:
            self.copy.promise(has_other_datastore=False)
        self._set_can_lead()
        self._update_decision()
        statuses = self.statuses()
        self._follow_epochs(statuses)
        me, role, epoch = self._env.me, self.role, self.copy.ballot.epoch
        leaders = (one for one, status in statuses.items() if status.role is Role.LEADER and status.term == epoch)
        elected = next((one for one in leaders if one != me), "")
        if elected and self.copy.ballot.is_member:  # else it may have voted against that leader since
            self._follow(elected, statuses[elected])
            return
        if isinstance(role, Follower) or (role is not None and not self._may_go_on(role, statuses)):
            self._set_role(None)
        if not (isinstance(self.role, Leader) and self.role.is_elected):
            self._set_leader("")
            self._seek_leader({**statuses, me: self.status()})
        if isinstance(self.role, Leader):
            self.role.note_statuses(statuses)
            if self.role.is_elected and any(status.leader == me != one for one, status in statuses.items()):
                self._election.epochs = 0
            is_whole = self.copy.contents is not Contents.UNKNOWN and bool(self.role.readable)
            self._set_readable(is_whole and not (self._clock_error_us or self.copy.may_miss_keys))
            others = filter(self._env.peers.is_current, self.role.in_sync[1:])
            successors = (statuses[one] for one in others if self._evicts or not statuses[one].may_have_evicted)
            self.copy.datastore.yield_when_full(any(_is_fit(one, Handicap.NONE) for one in successors))

    @property
    def _is_stalled(self) -> bool:
        """Whether its datastore has been silent for longer than a job explains."""
        since_ms = max(self._job_ms, self._env.datastore_busy_until_ms)
        patience_ms = max(BUSY_SHARE * self._env.limits.timeout_ms, self.source.patience_ms)
        return self._job is not None and self._env.now_ms > since_ms + patience_ms

    def _set_can_lead(self) -> None:
        now_ms, is_stalled = self._env.now_ms, self._is_stalled
        can_lead = self._is_open and not (self.is_leaving or self.is_resting or is_stalled or self._has_foreign_log)
        can_lead = can_lead and not (self._clock_error_us or self._awaits_former_datastore)
        can_lead = can_lead and (self.copy.remains is not Remains.PART or self._is_chosen)
        if can_lead != self._can_lead:
            self._can_lead, self._can_lead_ms, self._env.has_update = can_lead, now_ms, True
        if is_stalled and not isinstance(self.role, Leader):  # without writes, it would stay in sync for good
            self._set_readable(False)

    def _note_if_irreplaceable(self) -> None:
        """Record whether the shard needs this replica as its leader. A wrong clock costs only expiring keys. So it must
        not keep the best copy from leading a shard that waits."""
        env, role, name = self._env, self.role, self.shard.name
        in_sync = role.in_sync[1:] if isinstance(role, Leader) and name in env.irreplaceable else ()
        followers = (env.peers.status_of(one, name) for one in in_sync)
        if self._leader not in ("", env.me) or any(one and one.leader and one.can_lead for one in followers):
            env.irreplaceable.discard(name)
        elif self._clock_error_us and env.now_ms > self._leaderless_ms + env.limits.timeout_ms / 2:
            statuses = self.statuses()
            holders = best(statuses)
            is_known = sum(one.is_open for one in statuses.values()) >= min(self.shard.majority, len(statuses))
            if is_known and env.me in holders and not (self._leader or any(statuses[one].can_lead for one in holders)):
                env.irreplaceable.add(name)

    def _watch_clock(self) -> None:
        """Check the clock for errors and jumps. A datastore expires keys by its machine's clock. So after that clock
        was set back, keys with deadlines up to its highest reading may be missing, until they are reloaded or that time
        has come."""
        copy, now_ms, error_us = self.copy, self._env.wall_ms(), self._env.clock_error_us()
        is_update = self._noted_jumps != self._env.clock_jumps or (error_us and not self._clock_error_us)
        if bool(error_us) != bool(self._clock_error_us):
            self._clock_error_us = error_us
            (log.error if error_us else log.info)("shard %s: %s", self.shard.name, self.trouble or "the clock is right")
        self._clock_error_us, copy.clock_ms = error_us, now_ms
        if self._env.stepped_back_from_ms:
            copy.note_early_expiry(self._env.stepped_back_from_ms)
        if (error_us or is_update) and copy.datastore.counts_by_node_clock:
            copy.note_early_expiry(UNLIMITED)
        was_ahead, self._leads_while_ahead = self._leads_while_ahead, self._env.leads_while_ahead()
        if self._leads_while_ahead and not (was_ahead or copy.datastore.flush_rules):
            copy.note_early_expiry(now_ms)
        if 0 < copy.expired_ms < now_ms and not (error_us or self._leads_while_ahead):
            copy.expired_ms, self._env.has_update = 0, True
        if error_us or copy.expired_ms:
            self._set_readable(False)
        if is_update:  # the node may stop before its datastore takes another record
            self._noted_jumps = self._env.clock_jumps
            self._tasks.append(self._after_jump())
            copy.note_jump(max(now_ms, self._env.stepped_back_from_ms))

    def _after_jump(self) -> Job[None]:
        """Check the datastore and store the record after a clock jump. This runs before any write or reload, because
        memcached gets distant deadlines by its own clock, whose difference from the node's has changed."""
        yield from self.copy.datastore.check()
        yield from self.copy.save()

    @property
    def _has_only_prepared_id(self) -> bool:
        """Whether its log's id is only from a move's record, and it has missed the switch. The other replicas may have
        lost that id, and have begun the log under another."""
        copy = self.copy
        is_unused = not copy.log.last and copy.ballot.floor == MISSED_SWITCH and copy.remains is Remains.PART
        return is_unused and self._is_open and self._job is None

    def _meet_other_log(self) -> None:
        """Handle another log that a majority has started for this shard. Only an empty replica can join it."""
        peers, copy = self._env.peers, self.copy
        statuses = [peers.status_of(member, self.shard.name) for member in self.shard.members if member != self._env.me]
        is_led = any(
            one and one.role is Role.LEADER and copy.ballot.log_id and one.log_id not in (0, copy.ballot.log_id)
            for one in statuses
        )
        # With one datacenter, its keys may be the last copies of those that a whole replica has begun without.
        begun = (one for one in statuses if one and (one.logged > START or (self._env.remote and one.position > START)))
        other_id = max((one.log_id for one in begun), default=0)
        if other_id not in (0, copy.ballot.log_id) and self._has_only_prepared_id:
            copy.promise(log_id=other_id)
            self._tasks.append(copy.save())
            is_led = False
        if is_led and self._is_open and self._job is None and copy.contents is Contents.LOST and not copy.remains:
            self._set_role(None)
            copy.forget()
            is_led = False
        if is_led and not self._has_foreign_log:
            log.error("shard %s: %s", self.shard.name, HAS_FOREIGN_KEYS)
            self._set_readable(False)
        self._has_foreign_log = is_led

    def _follow_epochs(self, statuses: dict[str, Status]) -> None:
        ballot, shard = self.copy.ballot, self.shard
        highest = max(status.epoch for status in statuses.values())
        if not ballot.is_member:
            if may_join(shard, self._env.me, statuses, ballot.decision):
                self._enter(highest, "?" if highest else "", is_member=True)
        elif highest > ballot.epoch:
            self._enter(highest, "")
        if not ballot.log_id and (log_id := max(status.log_id for status in statuses.values())):
            self.copy.promise(log_id=log_id if self.copy.ballot.is_member else 0)

    def _follow(self, leader: str, status: Status) -> None:
        role = self.role
        self._set_leader(leader)
        self._campaign, self._yields_ms, self._election.epochs = None, 0.0, 0
        self._compares_backlogs = bool(status.named_from)
        if not self._is_open or self.is_resting:
            self._set_role(None)
        elif not (isinstance(role, Follower) and role.leader == leader):
            parts = self.copy, self._copier, self.source, self._lost_writes
            self._set_role(Follower(self._env, self.shard, *parts, leader, status.term))
        if isinstance(self.role, Follower):
            self.role.is_admitted = status.admitted == self._env.me or not self._env.peers.is_current(leader)
            self.role.leader_has_evicted = bool(status.may_have_evicted)
            self.role.leader_doubts_clock = status.handicap >= Handicap.UNREAD_CLOCK
            self.role.may_reload = not status.may_have_evicted or self.has_no_whole_copy
        is_trusted = not (self._clock_error_us or self.copy.may_miss_keys or self._is_stalled)
        is_matched = isinstance(self.role, Follower) and self.role.is_matched
        is_current = self._env.me in status.in_sync and self.copy.clean >= status.commit[SEQ]
        self._set_readable(is_trusted and is_matched and is_current and not self.copy.ballot.has_prior_keys)

    def _may_go_on(self, role: Leader, statuses: dict[str, Status]) -> bool:
        me, now_ms = self._env.me, self._env.now_ms
        if isinstance(role, InterimLeader) and role.is_done(statuses):
            self._env.irreplaceable.discard(self.shard.name)
            return False
        is_alone = len(statuses) < self.shard.majority
        if role.is_elected and is_alone and awaited(self.shard, statuses, self.copy.ballot.decision):
            log.warning("shard %s: this leader has lost its majority", self.shard.name)
            return False
        if not role.is_elected and self._env.is_unlisted:
            return False
        if not role.is_elected and not statuses[me].unmerged:  # one isolated leader for each side of a partition
            rivals = (one for one, own in statuses.items() if own.role is Role.ISOLATED_LEADER or own.leader)
            if max(rivals, key=lambda one: (bool(statuses[one].leader), self._rank(one, statuses))) != me:
                return False
            chosen = isolated_leader(self.shard, statuses, is_cache=self._env.limits.is_cache)
            if chosen and statuses[chosen].unmerged:  # clients must find the writes that it has answered
                return False
            if chosen and is_on_new_disk(statuses[me]) and statuses[chosen].position > START:
                return False
        is_doubtful = role.is_elected and self.copy.expired_ms
        suppliers = self.source.suppliers = self._suppliers(statuses) if is_doubtful else None
        if suppliers and suppliers.members and not suppliers.are_whole and self._has_right_rival(statuses):
            return False  # as a follower, that replica would reload keys that have expired here
        role.awaits_successor = suppliers is None or bool(suppliers.members) or not self._can_lead
        if suppliers and suppliers.may_lose and not role.awaits_successor:
            self.copy.promise(has_lost_writes=True)
        if self._can_lead:
            fitter = self._fitter(statuses) + self._with_backlog(role, statuses) if role.is_elected else []
            role.is_leaving = False
            return not (any(one in role.in_sync for one in fitter) and role.is_idle and self._job is None)
        if self._job is not None and not self.is_leaving and not _can_be_replaced(role, statuses):
            return True
        if self.is_leaving and role.is_sole and now_ms < self._can_lead_ms + self._env.heartbeat_ms / 2:
            return True  # no other leader could answer the requests that are still on their way
        if not role.is_leaving:  # it hands over when its followers have all that it has executed
            role.is_leaving, self._leave_ms = True, now_ms + self._env.heartbeat_ms
        if self._job is not None and not self._is_stalled and role.may_hang:  # its coordinators do not know that yet
            self._leave_ms = now_ms + self._env.heartbeat_ms
        return now_ms < self._leave_ms and (self._job is not None or not role.is_idle)

    @property
    def _lesser_handicap(self) -> Handicap:
        """The highest handicap of a replica that may have keys which this one is missing."""
        return Handicap.UNREAD_CLOCK if self._handicap is Handicap.EXPIRED_EARLY else Handicap.LITTLE_ROOM

    def _fitter(self, statuses: dict[str, Status]) -> list[str]:
        """Return the replicas that could lead, and may have keys that this one has expired early or evicted."""
        me = self._env.me
        if not (self.copy.expired_ms or statuses[me].may_have_evicted):
            return []
        fit = [one for one, status in statuses.items() if one != me and _is_fit(status, self._lesser_handicap)]
        if self.copy.expired_ms:
            return fit
        if self.copy.misses_evicted_keys and self.has_no_whole_copy:  # only a follower can reload its keys
            return [one for one in fit if not statuses[one].handicap]
        return [one for one in fit if statuses[one].may_have_evicted is False]

    def _with_backlog(self, role: Leader, statuses: dict[str, Status]) -> list[str]:
        """Return the replicas that could lead, and that know the keys for which another datacenter waits."""
        first = first_unnamed(role.exchange, self.copy.log)
        self._compares_backlogs = bool(first)
        if not first or not all(one.named_from for one in statuses.values() if one.leader and one.can_lead):
            return []  # the election must be able to compare them
        fit = {one: status for one, status in statuses.items() if _is_fit(status, self._handicap)}
        caught_up = {one: status._replace(position=self.copy.position) for one, status in fit.items()}
        winner = max(caught_up, key=lambda one: self._rank(one, caught_up), default="")
        return [winner] if winner and 0 < fit[winner].named_from <= first else []

    def _undecided(self, statuses: dict[str, Status]) -> list[str]:
        """Return the other replicas that cannot lead now, and may have keys that have expired early here."""
        members = self._suppliers(statuses).members
        return [one for one in members if one not in statuses or not _is_fit(statuses[one], self._lesser_handicap)]

    @property
    def _would_log_expiries(self) -> bool:
        """Whether a wrong clock may have expired its dirty keys, or those that it has written alone. As the leader, it
        would delete their values everywhere."""
        copy = self.copy
        if self._handicap is not Handicap.EXPIRED_EARLY or self._env.limits.is_cache or copy.datastore.evicts:
            return False
        has_dirty_keys = any(key == ALL_KEYS or not key.startswith(RESERVED) for key in copy.dirty)
        return copy.has_position and (has_dirty_keys or messages.role_of(copy.log.term) is Role.ISOLATED_LEADER)

    def _has_right_rival(self, statuses: dict[str, Status]) -> bool:
        """Return whether its clock was ahead, and a replica with a right clock can win an election."""
        if self._handicap is not Handicap.EXPIRED_EARLY:
            return False
        voters = {member: one for member, one in statuses.items() if one.can_vote and one.is_member}
        right = (member for member, one in voters.items() if one.handicap < Handicap.EXPIRED_EARLY)
        return any(voters[one].position > START and self._verdict(one, voters) for one in right)

    def _awaited_suppliers(self, statuses: dict[str, Status]) -> list[str]:
        """Return the replicas without which it does not stand for election, because they may have its dirty keys."""
        if not self._would_log_expiries:
            return []
        if better_holder(self.copy, self.source.servable(statuses), has_wrong_clock=True):
            return []
        others = {member: one._replace(is_dirty=one.is_open) for member, one in statuses.items()}  # none can catch up
        return self._undecided(others) if self._suppliers(others).are_whole else []

    def _suppliers(self, statuses: dict[str, Status]) -> expired_keys.Suppliers:
        is_cache = self._env.limits.is_cache or self.copy.datastore.evicts
        decision, expired_ms = self.copy.ballot.decision, self.copy.expired_ms
        return expired_keys.suppliers(self.shard, statuses, decision, expired_ms, is_cache=is_cache)

    def _rank(self, member: str, statuses: dict[str, Status]) -> tuple[object, ...]:
        return preference(self.shard, member, statuses[member])

    def _seek_leader(self, statuses: dict[str, Status]) -> None:
        me, now_ms, limits = self._env.me, self._env.now_ms, self._env.limits
        voters = {member: status for member, status in statuses.items() if status.can_vote and not status.leader}
        verdicts = {member: self._verdict(member, voters) for member in voters}
        able = [member for member in voters if verdicts[member]]
        are_wrong = all(has_wrong_writes(voters[one]) for one in able)
        if self._awaits_entries([one for one in able if are_wrong or verdicts[one] is Verdict.UNCLEAN], voters):
            self._campaign = self._may_stand_ms = None
            return
        may_stand = me in able and not (self._has_right_rival(statuses) or self._awaited_suppliers(statuses))
        if may_stand and (self.copy.ballot.is_member or is_new(statuses[me])):
            # A replica whose datastore is behind its log would replace the others' values of its dirty keys.
            ranks = {one: (voters[one].logged == START, self._rank(one, voters)) for one in able}
            better = sum(rank > ranks[me] for rank in ranks.values())
            self._seek_votes(voters, better, max(status.epoch for status in statuses.values()))
            return
        self._may_stand_ms = None
        if self._campaign is not None:  # the voters' statuses may change before it can win again
            self._campaign.votes.clear()
        absent = [self._env.peers.all[one] for one in self.shard.members if one not in statuses]
        is_alone = len(statuses) < self.shard.majority and all(peer.has_ended for peer in absent)
        if self.role is not None or able or any(status.role or status.leader for status in statuses.values()):
            return
        # A replica that is still starting hears nobody, so that time is not the silence of the others.
        if is_alone or now_ms > max(self._leaderless_ms, self._can_lead_ms) + limits.silence_ms:
            has_old_keys = any(status.contents == Contents.UNKNOWN for status in statuses.values())
            # A connected replica may have keys. It sends no status until gossip has given this node its place.
            if (has_old_keys or any(peer.is_linked for peer in absent)) and all(map(is_new, statuses.values())):
                return  # an empty replica would serve as if those keys did not exist
            if isolated_leader(self.shard, statuses, is_cache=limits.is_cache) == me and not self._env.is_unlisted:
                log.warning("shard %s: no leader can be elected; this node serves DC_ONE by itself", self.shard.name)
                term = isolated_term(self._host.nonce())
                self.copy.log.drop_detached()
                self._set_role(Leader(self._env, self.shard, self.copy, self.source, term))

    def _awaits_entries(self, winners: list[str], voters: dict[str, Status]) -> bool:
        """Return whether this replica is applying another one's log, or a better copy is applying this one's."""
        me, is_busy = self._env.me, self.role is None and self._job is not None
        is_fetching = self._missing.fetch(useful_logs(me, winners, voters), is_busy=is_busy)
        return is_fetching or (me in winners and bool(better_copies(voters[me], voters)))

    def _verdict(self, member: str, voters: dict[str, Status]) -> Verdict:
        is_interim = member == self._env.me and has_only_whole_log(self.shard, voters[member], voters)
        if is_interim and better_holder(self.copy, self.source.servable(voters), has_wrong_clock=False):
            return Verdict.CLEAN
        return verdict(self.shard, member, voters, self.copy.ballot.decision, self._env.limits.preferred)

    def _is_first_election(self) -> bool:
        return all(map(is_new, self.statuses().values()))

    def _seek_votes(self, voters: dict[str, Status], better: int, highest: int) -> None:
        """Seek votes for this replica, which can win. `better` replicas stand before it. `highest` is the highest known
        epoch."""
        env, me, clock = self._env, self._env.me, self._election
        clock.advance(min(env.now_ms if one == me else env.peers.all[one].heard_ms for one in voters))
        outcome = self._verdict(me, voters)
        is_fencing = bool(self.copy.ballot.decision.lost) and outcome is not Verdict.CLEAN
        is_fencing |= outcome is Verdict.UNCLEAN and may_repeat_epoch(self.shard, voters)
        if (campaign := self._campaign) is not None and campaign.is_fencing >= is_fencing:
            self._count_votes(voters[me], campaign)
            return
        self._may_stand_ms = clock.now_ms if self._may_stand_ms is None else self._may_stand_ms
        if clock.now_ms >= max(self._yields_ms, self._may_stand_ms + better * 2 * clock.period_ms):
            if job := self._lost_writes.before_leading():
                self._tasks += [] if self._tasks else [job]
                return
            epoch = fencing_epoch(self.shard, me, highest, self._host.nonce()) if is_fencing else highest + 1
            self._stand(epoch, is_fencing)

    def _stand(self, epoch: int, is_fencing: bool) -> None:
        remembers = self.copy.ballot.remembers or self._is_first_election()
        self._enter(epoch, self._env.me, is_member=True, remembers=remembers)
        if self.copy.position == START:
            self._note_prior_keys()
        nonce = self._host.nonce()
        end_ms = self._election.now_ms + (2 + nonce % 100 / 50) * self._election.period_ms
        self._campaign, self._may_stand_ms = Campaign(is_fencing, end_ms, nonce), None
        self._ask_for_votes(self._campaign)

    def _ask_for_votes(self, campaign: Campaign) -> None:
        """Send or repeat the requests for votes. A request or a vote is lost if a synced write has interrupted the
        route. A repeated vote needs no write."""
        campaign.asked_ms = self._env.now_ms
        self._note_empty_start(self.copy.position)
        for member in self.shard.members:
            if member != self._env.me:
                self._env.send(member, self.shard.name, VoteRequest(self.copy.ballot.epoch, self.copy.position))

    def _count_votes(self, own: Status, campaign: Campaign) -> None:
        me, epoch, votes = self._env.me, self.copy.ballot.epoch, campaign.votes
        if outcome := self._verdict(me, {**votes, me: own}):
            if self._job is not None and self.role is None:  # its last transaction may still change what it holds
                return
            has_wrong_clock = self.shard.name in self._env.irreplaceable
            has_wrong_clock |= bool(self.copy.expired_ms and self.copy.dirty)  # it would checkpoint expired keys
            is_doubtful = has_wrong_clock or outcome is Verdict.UNCLEAN or self.copy.contents is Contents.MIXED
            others = self.source.servable(votes)
            successor = better_holder(self.copy, others, has_wrong_clock=has_wrong_clock) if is_doubtful else ""
            assert successor or outcome is not Verdict.CLEAN or self.copy.contents is not Contents.MIXED
            if outcome is Verdict.UNCLEAN:
                self._host.count("log_unclean_elections")
                log.error("shard %s: unclean election; writes that were acknowledged may be lost", self.shard.name)
                end = max(own.logged, self.copy.ballot.floor if self.copy.has_position else START)  # of a dropped log
                commit = highest_commit(self.shard, {**votes, me: own._replace(logged=end)})
                is_behind = (commit > max(own.position, own.reach) and commit != PRIOR_KEYS) or own.may_predate_shard
                is_behind |= own.remains == Remains.PART or bool(own.remains and own.unmerged)  # it could not replay
                has_better = any(one.position > own.position or one.soundness > own.soundness for one in votes.values())
                is_behind |= own.is_dirty and has_better and not successor  # it replaces that replica's values
                if (is_behind or has_lost_prior_keys(own, votes)) and not self._env.limits.is_cache:
                    self.copy.promise(has_lost_writes=True)
                elif self.copy.dirty and not (successor or self._env.limits.is_cache):
                    self._tasks.append(self._report_missing_values(self.copy.log.last))  # `commit` lags behind replies
            elif START < own.logged <= self.copy.ballot.floor and not (successor or self._env.limits.is_cache):
                self._tasks.append(self._report_missing_values(self.copy.log.last))  # it has replayed its log late
            holders = (one for one in self.statuses().values() if one.handicap < Handicap.EXPIRED_EARLY)
            if self._would_log_expiries and not successor and any(one.position[SEQ] for one in holders):
                self.copy.promise(has_lost_writes=True)
            self._note_new_base(own, votes)
            if self._has_lost_all(own):
                log.error("shard %s: all replicas have lost their keys, so it starts empty", self.shard.name)
                if outcome is not Verdict.UNCLEAN:
                    self._host.count("log_unclean_elections")
                self.copy.promise(has_lost_writes=True, empty_at=self.copy.log.last + 1)
            log.info("shard %s: this node is the leader of epoch %d", self.shard.name, epoch)
            self._host.count("log_elections")
            self._campaign = None
            self.copy.log.drop_detached()
            self.copy.log.take_epoch_ids({epoch: campaign.epoch_id})
            parts = self._env, self.shard, self.copy, self.source, epoch
            self._set_role(leader := InterimLeader(*parts, successor) if successor else Leader(*parts))
            logged = own._replace(position=self.copy.log.position_at(self.copy.log.last))  # an empty cache goes by that
            has_whole_log = not self.copy.has_position and covers_commits(self.shard, logged, {**votes, me: own})
            leader.is_unclean = outcome is Verdict.UNCLEAN and not has_whole_log
            self._set_leader(me)
        elif self._election.now_ms > campaign.end_ms:
            self._campaign = None
        elif self._env.now_ms >= campaign.asked_ms + self._env.heartbeat_ms / 2:
            self._ask_for_votes(campaign)

    def _note_new_base(self, own: Status, votes: dict[str, Status]) -> None:
        """Deal with a winner that has no position, in a log that began with keys.

        All datastores may have returned to their keys from before the log. So those are merged again, unless an
        operator has chosen among them, or another datacenter replaces them."""
        env, ballot = self._env, self.copy.ballot
        if ballot.base and not (self.copy.has_position or env.remote or ballot.decision.leader):
            self.copy.promise(has_prior_keys=True)
        is_empty = own.position == START and not (own.is_dirty or own.remains or has_unlogged_keys(own))
        if is_empty and not env.limits.is_cache and PRIOR_KEYS in (one.acknowledged for one in (own, *votes.values())):
            self.copy.promise(has_lost_writes=True)

    def _has_lost_all(self, own: Status) -> bool:
        """Return whether an election's winner has lost all its data. A log that a change of the topology has prepared
        never starts without a position."""
        is_empty = own.position == START and not (own.is_dirty or own.remains) and own.contents != Contents.UNKNOWN
        return is_empty and has_generation(self._env.me) and not (self._env.remote or self._env.limits.is_cache)

    @property
    def _may_predate_shard(self) -> bool:
        """See Status. Another datacenter would replace those keys."""
        env = self._env
        return bool(self.copy.remains) and has_generation(env.me) and not (env.remote or env.limits.is_cache)

    def _report_missing_values(self, commit: int) -> Job[None]:
        if (yield from misses_values(self.copy, commit, self._host.commands, self._env.wall_ms())):
            self.copy.promise(has_lost_writes=True)

    def _set_role(self, role: Leader | Follower | None) -> None:
        if role is not self.role:
            if isinstance(self.role, Leader) and self.role.is_elected:
                self._set_leader("")
            if isinstance(role, Leader):
                self._copier.stop()
            self.source.suppliers, self.source.is_interim = None, isinstance(role, InterimLeader)
            self.role, self._env.has_update = role, True

    def _set_leader(self, leader: str) -> None:
        if leader != self._leader:
            self._leader, self._leaderless_ms, self._env.has_update = leader, self._env.now_ms, True
            self._may_stand_ms = None
            self._missing.stop()


def _can_be_replaced(leader: Leader, statuses: dict[str, Status]) -> bool:
    """Return whether another replica can lead, or another datacenter can take over from a sole one."""
    remote = leader.exchange.shippers if leader.is_sole and leader.exchange else ()
    return any(one.can_lead for one in statuses.values()) or any(one.status and one.status.serves for one in remote)


def _is_fit(status: Status, most: Handicap) -> bool:
    """Return whether a follower could take over once it has caught up, without the leader executing anything for it."""
    needs_more = status.sync or status.unmerged or status.has_prior_keys or status.contents >= Contents.LOST
    return status.can_lead and not needs_more and status.handicap <= most
