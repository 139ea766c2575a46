"""A follower saves the writes that an unclean election has lost, before it drops their entries.

It cannot merge them: clients have since read and written without them, and may have repeated them. So an operator
decides. The follower also saves the entries behind its commit position, because that position lags behind the replies.
"""

import logging

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import COMMAND, EXPECT, FIRST_SEQ, KIND, SOURCE, WRITES, Entry, Write
from dynomite_mp.protocol.log.messages import LogInfo
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.hand_over import NEVER_EARLY
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


def drops_commits(copy: LocalCopy, leader: LogInfo, fork: int) -> bool:
    """Return whether the leader is missing an entry that this replica knows to be committed."""
    is_comparable = all(terms and terms[0][FIRST_SEQ] <= copy.commit for terms in (leader.terms, copy.log.terms))
    return fork < copy.commit and is_comparable


def save_lost_writes(env: Environment, copy: LocalCopy, fork: int) -> Job[None]:
    """Save the writes behind `fork`. An interrupted job starts the same file anew, so no write is in it twice."""
    name, count = f"{copy.name}-{copy.log.term_at(fork + 1)}-{fork + 1}", 0
    for page in copy.log.peeked_pages(fork):
        if writes := [write for entry in page for write in _unmerged_writes(entry, copy.ballot.unmerged_from)]:
            env.host.save_lost_writes(name, writes, is_first=not count)
            count += len(writes)
        yield from copy.datastore.pause()
    if count:
        log.error("shard %s: the leader is missing %d writes; see lost-writes/%s in data_dir", copy.name, count, name)


def _unmerged_writes(entry: Entry, unmerged_from: int) -> list[Write]:
    """Return the entry's writes without those that a hand-over merges."""
    operations = (one for one in entry.operations if one[SOURCE] in NEVER_EARLY or not 0 < unmerged_from <= entry.seq)
    return [write for one in operations for write in one[WRITES] if write[COMMAND] and write[KIND] != EXPECT]
