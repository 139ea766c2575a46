"""A replica drops an entry that may be committed only if its leader has that entry, or after saving its writes.

Lost writes cannot be merged: clients have since read and written without them, and may have repeated them. So an
operator decides. Entries behind the commit position are saved too, because that position lags behind the replies.

A log is detached while its datastore is too old to replay it. The replica then has the datastore's position. Other
replicas can still fetch the entries, until this one has to append another.
"""

import logging

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import COMMAND, EPOCH, EXPECT, FIRST_SEQ, KIND, SOURCE, WRITES, Entry, Write
from dynomite_mp.protocol.log.messages import LogInfo
from dynomite_mp.replication.log.election import FENCE_EPOCHS
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.hand_over import NEVER_EARLY
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


def drops_commits(copy: LocalCopy, leader: LogInfo, fork: int) -> bool:
    """Return whether the leader is missing an entry that this replica knows to be committed."""
    is_comparable = all(terms and terms[0][FIRST_SEQ] <= copy.commit for terms in (leader.terms, copy.log.terms))
    return fork < copy.commit and is_comparable


def save_before_following(env: Environment, copy: LocalCopy, leader: LogInfo) -> Job[None] | None:
    """Return the job that must end before the log is matched with the leader's, if there is one."""
    whole = copy.log.detached or copy.log
    fork = whole.common(leader.terms, leader.last)
    is_fenced = leader.epoch >= whole.position_at(whole.last)[EPOCH] + FENCE_EPOCHS  # by an unclean election
    if fork < whole.last and (is_fenced or copy.ballot.has_lost_writes or leader.has_lost_writes):
        return save_lost_writes(env, copy, fork)
    return save_lost_writes(env, copy, whole.last) if copy.log.detached else None


def save_lost_writes(env: Environment, copy: LocalCopy, after: int = 0) -> Job[None]:
    """Save the writes behind that entry, and drop a detached log. An interrupted job starts the same file anew, so no
    write is in it twice."""
    whole, count = copy.log.detached or copy.log, 0
    first, copy.log.is_pinned = max(after + 1, whole.first), True
    name = f"{copy.name}-{whole.term_at(first)}-{first}-{whole.last}"
    for page in () if env.limits.is_cache else whole.peeked_pages(after):
        if writes := [write for entry in page for write in _unmerged_writes(entry, copy.ballot.unmerged_from)]:
            env.host.save_lost_writes(name, writes, is_first=not count)
            count += len(writes)
        yield from copy.datastore.pause()
    if count:
        log.error("shard %s: %d writes that may be lost are in lost-writes/%s of data_dir", copy.name, count, name)
    if copy.log.detached:
        copy.log.reset(copy.log.terms, copy.log.last)
    copy.log.is_pinned = False


def _unmerged_writes(entry: Entry, unmerged_from: int) -> list[Write]:
    """Return the entry's writes without those that a hand-over merges."""
    operations = (one for one in entry.operations if one[SOURCE] in NEVER_EARLY or not 0 < unmerged_from <= entry.seq)
    return [write for one in operations for write in one[WRITES] if write[COMMAND] and write[KIND] != EXPECT]
