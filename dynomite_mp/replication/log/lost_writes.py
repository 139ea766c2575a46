"""A replica drops an entry that may be committed only if its leader has that entry, or after saving its writes.

Lost writes cannot be merged: clients have since read and written without them, and may have repeated them. So an
operator decides. Entries behind the commit position are saved too, because that position lags behind the replies.

A log is detached while its datastore is too old to replay it. The replica then has the datastore's position. Other
replicas can still fetch the entries, until this one has to append another. So it does not become an isolated leader.
"""

import logging

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import COMMAND, EPOCH, EXPECT, FIRST_SEQ, KIND, SOURCE, WRITES, Entry, Write
from dynomite_mp.protocol.log.messages import Contents, LogInfo, Role, role_of
from dynomite_mp.replication.log.early_writes import NEVER_EARLY
from dynomite_mp.replication.log.election import FENCE_EPOCHS
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


def drops_commits(copy: LocalCopy, leader: LogInfo, fork: int) -> bool:
    """Return whether the leader is missing an entry that this replica knows to be committed."""
    is_comparable = all(terms and terms[0][FIRST_SEQ] <= copy.commit for terms in (leader.terms, copy.log.terms))
    return fork < copy.commit and is_comparable


class LostWrites:
    def __init__(self, env: Environment, copy: LocalCopy) -> None:
        self._env = env
        self._copy = copy
        self._name = self._finished = ""  # the last file that it has begun, and the last whole one
        self._through = self._count = 0  # the last entry in that file, and the number of its writes
        self._saved_term = 0  # of the last entry, when it last saved its whole log

    def before_following(self, leader: LogInfo, *, hands_over: bool) -> Job[None] | None:
        """Return the job that must end before the log is matched with the leader's, if there is one.
        `hands_over`: the hand-over has skipped none of the unmerged writes."""
        whole = self._copy.log.detached or self._copy.log
        is_fenced = leader.epoch >= whole.position_at(whole.last)[EPOCH] + FENCE_EPOCHS  # by an unclean election
        may_lose = is_fenced or self._copy.ballot.has_lost_writes or leader.has_lost_writes or not hands_over
        fork = whole.common(leader.terms, leader.last, leader.epoch_ids)
        # A leader that has started its log anew keeps its terms, but may have neither their entries nor their writes.
        starts = (first for term, first in leader.terms if role_of(term) is Role.ISOLATED_LEADER)
        is_anew = leader.has_lost_writes and any(fork < first < leader.first for first in starts)
        after = 0 if is_anew and not self._copy.has_position else fork
        return self._job(after, hands_over=hands_over) if may_lose else None

    def before_leading(self) -> Job[None] | None:
        """Return the job that must end before the replica stands for election, because it would drop its log. A winner
        whose disk has no room for the file would use up epochs."""
        copy = self._copy
        # The datastore has the writes that an isolated leader has made since its file, and they may never stop.
        is_saved = role_of(copy.log.term) is Role.ISOLATED_LEADER and copy.log.term == self._saved_term
        is_due = copy.log.detached or (copy.contents is Contents.LOST and not is_saved)
        return self._job(0, hands_over=False) if is_due else None

    def _job(self, after: int, *, hands_over: bool) -> Job[None] | None:
        whole = self._copy.log.detached or self._copy.log
        epoch, elected_last = whole.position_at(whole.last)
        first, last = max(after + 1, whole.first), elected_last if hands_over else whole.last
        unmerged_from = self._copy.ballot.unmerged_from
        name = f"{self._copy.name}-{epoch}-{first}-{last}{'-unmerged' if unmerged_from and not hands_over else ''}"
        if first > last or name == self._finished or self._env.limits.is_cache:
            return None
        return self._save(name, after, unmerged_from if hands_over else 0)

    def _save(self, name: str, after: int, unmerged_from: int) -> Job[None]:
        """Begin or resume the file."""
        copy, host = self._copy, self._env.host
        if name == self._finished:
            return
        if name != self._name or not host.has_begun_lost_writes(name):
            self._name, self._through, self._count = name, after, 0
        copy.log.is_pinned = True
        for page in (copy.log.detached or copy.log).peeked_pages(self._through):
            if writes := [write for entry in page for write in _unmerged_writes(entry, unmerged_from)]:
                host.save_lost_writes(name, writes, is_first=not self._count)
                self._through, self._count = page[-1].seq, self._count + len(writes)
            yield from copy.datastore.pause()
        if self._count:
            host.finish_lost_writes(name)
            log.error("shard %s: %d writes may be lost; see lost-writes/%s in data_dir", copy.name, self._count, name)
        self._finished, copy.log.is_pinned, self._env.has_update = name, False, True
        self._saved_term = 0 if after or unmerged_from else copy.log.term


def _unmerged_writes(entry: Entry, unmerged_from: int) -> list[Write]:
    """Return the entry's writes without those that a hand-over merges."""
    operations = (one for one in entry.operations if one[SOURCE] in NEVER_EARLY or not 0 < unmerged_from <= entry.seq)
    return [write for one in operations for write in one[WRITES] if write[COMMAND] and write[KIND] != EXPECT]
