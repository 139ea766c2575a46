"""The winner of an election that has the longest log, but not the values of all its keys.

That happens when a datastore refuses part of a transaction, replays the log after a deadline has passed, or has a clock
that is ahead. A leader would log its own values of those keys, and so replace them at a replica that has better ones.
So the winner only passes its log on to that replica, which then leads. If it cannot, that replica sets aside the
values that the winner deletes.

Invariant: the value of a dirty key reaches another replica only in a checkpoint. A reload would make it look right.
"""

from collections.abc import Mapping, Sequence

from dynomite_mp.datastore.client_commands import Commands
from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    EXPECT,
    KEYS,
    KIND,
    MODIFY,
    NO_DEADLINE,
    OVERWRITE,
    RELOAD,
    RESERVED,
    START,
    WRITES,
    Entry,
)
from dynomite_mp.protocol.log.messages import Contents, Fetch, Requests, Role, Status, role_of
from dynomite_mp.replication.copy import Source
from dynomite_mp.replication.datacenters.results import is_result
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.local_copy import PAGE_KEYS, LocalCopy
from dynomite_mp.replication.log.saved_values import existing, set_aside_values
from dynomite_mp.replication.log.shards import Shard


def better_holder(copy: LocalCopy, others: Mapping[str, Status], *, has_wrong_clock: bool) -> str:
    """Return the replica that has values which this one is missing, and can catch up from its log; or nothing."""
    least = START if has_wrong_clock or copy.contents is Contents.MIXED else copy.position
    likely = max(copy.likely, copy.position)
    better = {one: status for one, status in others.items() if status.position > least or status.likely > likely}
    able = [one for one, status in better.items() if _can_catch_up(copy, status)]
    return max(able, key=lambda one: others[one].soundness, default="")


def _can_catch_up(copy: LocalCopy, status: Status) -> bool:
    if not copy.has_position or copy.ballot.unmerged_from or role_of(copy.log.term) is Role.ISOLATED_LEADER:
        return False
    term, seq = status.position
    worst = max(copy.contents, Contents.AHEAD)
    is_fit = status.can_lead and status.contents <= worst and not (status.unmerged or status.has_prior_keys)
    return is_fit and not status.sync and copy.log.first <= seq + 1 <= copy.log.last and copy.log.term_at(seq) == term


class InterimLeader(Leader):
    """Makes no entry, commits nothing and admits no sync. Requests wait for its successor."""

    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, source: Source, term: int, successor: str
    ) -> None:
        super().__init__(env, shard, copy, source, term)
        self._successor = successor
        self._first = UNLIMITED
        self._supplied: dict[bytes, int] = {}  # each key with the number of its first fetch

    @property
    def readable(self) -> tuple[str, ...]:
        return ()

    def is_done(self, statuses: Mapping[str, Status]) -> bool:
        """Return whether its successor has the whole log, or cannot get it."""
        status = self._source.servable(statuses).get(self._successor)
        return status is None or not _can_catch_up(self._copy, status)

    def note_statuses(self, statuses: dict[str, Status]) -> None:
        pass

    def on_requests(self, sender: str, message: Requests) -> None:
        pass

    def next_job(self) -> Job[None] | None:
        """Return a job that answers the successor's fetch. Only the successor may reload keys. Any other replica would
        then look as whole as that one."""
        self._source.fetches = {one: own for one, own in self._source.fetches.items() if one == self._successor}
        if self._source.fetches and self._copy.contents is not Contents.MIXED:  # the source refuses those itself
            self._withhold_dirty_keys(self._source.fetches.pop(self._successor))
        return self._source.next_job()

    def _withhold_dirty_keys(self, fetch: Fetch) -> None:
        """The successor keeps its own values of those. It is refused once it has everything else."""
        dirty = self._copy.dirty
        keys = [key for key in fetch.keys if key.startswith(RESERVED) or not (key in dirty or ALL_KEYS in dirty)]
        firsts = {self._supplied.setdefault(key, fetch.number) for key in keys}
        if len(keys) < len(fetch.keys) and fetch.after == self._copy.log.last and fetch.number not in firsts:
            self._source.refused.add(self._successor)
        else:
            self._source.fetches[self._successor] = fetch._replace(keys=keys)


def set_aside_deleted(env: Environment, copy: LocalCopy, checkpoint: Entry) -> Job[None]:
    """Keep a follower's values of the keys in the checkpoint of a leader that has lost writes. A key that exists there
    may have expired and been created again."""
    datastore = copy.datastore
    writes = (write for one in checkpoint.operations for write in one[WRITES])
    values = [(OVERWRITE, *write[1:]) for write in writes if write[KIND] == CHECKPOINT]
    kept = {write[KEYS][0] for write in existing(datastore, values)}
    yield from set_aside_values(env, copy, sorted({write[KEYS][0] for write in values} - kept), are_conflicts=False)
    yield from set_aside_values(env, copy, sorted(kept), are_conflicts=True)


def set_aside_recreated(env: Environment, copy: LocalCopy, entries: Sequence[Entry]) -> Job[None]:
    """Keep a follower's values of the keys that such a leader was missing when it wrote them alone."""
    keys = {key for entry in entries if role_of(entry.term) is Role.ISOLATED_LEADER for key in entry.absent}
    yield from set_aside_values(env, copy, sorted(keys), are_conflicts=True)


def set_aside_spoiled(env: Environment, copy: LocalCopy, entries: Sequence[Entry]) -> Job[None]:
    """Keep the values that a replay is about to replace with wrong ones. They are still right if the entries were
    never committed, and this replica may have the last copy."""
    keys = list(copy.datastore.spoiled_keys(entries, env.wall_ms()))
    yield from set_aside_values(env, copy, keys, are_conflicts=True)


def misses_values(copy: LocalCopy, commit: int, commands: Commands, now_ms: int) -> Job[bool]:
    """Return whether a key that is dirty since a committed entry exists, or should as far as the log tells. Nothing
    speaks against an unconfirmed key if the log has merely lost its entry."""
    trusted = copy.unconfirmed if copy.contents is Contents.EXACT and not copy.log.as_stored(copy.clean + 1) else ()
    deadlines = {key: NO_DEADLINE for key, since in copy.dirty.items() if since <= commit and key not in trusted}
    if ALL_KEYS in deadlines:
        return (yield from _misses_renewed_keys(copy, commit, commands, now_ms))
    deadlines = {key: deadline for key, deadline in deadlines.items() if not key.startswith(RESERVED)}
    for page in copy.log.pages(copy.clean) if deadlines else ():
        for entry in (entry for entry in page if not deadlines.keys().isdisjoint(entry.keys)):
            deadlines |= {key: entry.present[key] for key in deadlines.keys() & entry.present}
            emptied = set[bytes]()
            for write in (write for one in entry.operations for write in one[WRITES]):
                kind, _, keys, command, _, deadline = write
                if len(keys) > 1 and kind == MODIFY:  # a result such as that of SUNIONSTORE has no deadline
                    computed = {part[KEYS][0] for part in copy.datastore.by_key(write) if part[KIND] == RELOAD}
                    deadlines |= dict.fromkeys(deadlines.keys() & computed, NO_DEADLINE)
                if deadline > 0 or kind == OVERWRITE or (command and commands.sets_deadline(command)):
                    deadlines |= dict.fromkeys(deadlines.keys() & keys, deadline)
                    emptied.difference_update(keys)
                elif command and kind != EXPECT:  # it may create a key again, which then has no deadline
                    removes = commands.may_empty(command)
                    deadlines |= dict.fromkeys(deadlines.keys() & emptied.intersection(keys[removes:]), NO_DEADLINE)
                    emptied.update(keys[:removes])
        yield from copy.datastore.pause()
    if any(not 0 < deadline <= now_ms for deadline in deadlines.values()):
        return True
    expired = list(deadlines)  # one that exists has missed the write that set its deadline
    for page_keys in (expired[at : at + PAGE_KEYS] for at in range(0, len(expired), PAGE_KEYS)):
        if len((yield from copy.datastore.missing(page_keys))) < len(page_keys):
            return True
    return False


def _misses_renewed_keys(copy: LocalCopy, commit: int, commands: Commands, now_ms: int) -> Job[bool]:
    """Return whether a renewed key is missing. The record has not kept which keys are dirty. A key must still exist if
    its last write has set a later deadline or removed one. Any other write may have deleted it."""
    if copy.datastore.evicts:
        return False
    renewed: set[bytes] = set()
    for page in copy.log.pages(copy.clean):
        for entry in page:
            writes = (write for one in entry.operations for write in one[WRITES] if not is_result(write))
            for _, _, keys, command, _, deadline in writes:
                is_renewal = deadline > now_ms or (not deadline and command and commands.sets_deadline(command))
                if not keys:
                    renewed.clear()
                elif is_renewal and entry.seq <= commit:
                    renewed.update(keys)
                else:
                    renewed.difference_update(keys)
        yield from copy.datastore.pause()
    listed = sorted(renewed)
    for at in range(0, len(listed), PAGE_KEYS):
        if (yield from copy.datastore.missing(listed[at : at + PAGE_KEYS])):
            return True
    return False
