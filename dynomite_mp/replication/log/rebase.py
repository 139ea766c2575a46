"""A new leader that cannot checkpoint its dirty keys, or has no position, starts the log anew from its datastore.

No entries lead to its keys, so every follower needs a full sync. A leader with a position first moves the keys of its
entries into the table of changed keys, so that it can still order the writes of outboxes and hand-overs.

An empty cache with other datacenters continues its log instead, as if it had evicted all items. A new log would drop
the deletions and overwrites that those datacenters are missing, and would copy their outdated items back.
The record is lost with the items, so the files must give the origins before the replica acknowledges a write.
"""

import logging
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import RESET, SEQ_BITS, START
from dynomite_mp.protocol.log.messages import Contents, Remains, Role, isolated_term, role_of
from dynomite_mp.replication.copy import Source
from dynomite_mp.replication.datacenters import unsent_entries
from dynomite_mp.replication.datacenters.origins import Slot, remote_origins, slot
from dynomite_mp.replication.log.entry_log import ALL_KEYS, EntryLog
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.stored_state import ORIGINS

log = logging.getLogger("dynomite_mp.io")

RETRIED_ENTRIES: Final = 10_000
CHECKPOINTED_KEYS_MOST: Final = 10_000  # with more dirty keys, a full sync of the followers is the cheaper way
FIRST_BEHIND_KEYS: Final = 2
"""The first entry of a log that starts from existing keys. Those keys take the place of entry 1."""


def trim(env: Environment, copy: LocalCopy, keep_from: int) -> None:
    """Drop old entries."""
    copy.log.trim(min(keep_from, copy.commit + 1), env.limits.recent_bytes, env.limits.log_bytes)
    keep_origins(env, copy)


def keep_origins(env: Environment, copy: LocalCopy) -> bool:
    """Save the origins that `continue_empty` needs. Return False while they may not be those of the log's end."""
    if not (env.remote and copy.datastore.flush_rules):
        return True
    if is_exact := copy.contents is Contents.EXACT and ORIGINS not in copy.dirty:
        copy.log.save_origins(copy.origins)
    return is_exact


def _known_origins(entries: EntryLog) -> tuple[int, dict[int, int]] | None:
    """Return an entry, and the origins to which those of the later entries must be added.

    A rollback or a power failure can cost the saved origins. The first entry of an epoch then replaces them, because
    it has all origins. The oldest term may have begun before its first known entry."""
    starts = (first for term, first in entries.terms[1:] if role_of(term) is Role.LEADER)
    start = 1 if entries.first == 1 else max(starts, default=0)
    return entries.saved_origins() or ((start - 1, {}) if start >= entries.first else None)


def read_origins(copy: LocalCopy) -> Job[None]:
    """Read the executed requests from the log, their only source without a record. None may run again."""
    for page in copy.log.pages(copy.log.last - RETRIED_ENTRIES):
        copy.origins = copy.origins_with(entry.origins for entry in page)
        yield from copy.datastore.pause()


def is_empty_cache(env: Environment, copy: LocalCopy) -> bool:
    """Return whether the replica would continue its log as a leader. Only that log then has the writes that another
    datacenter is missing, so an election prefers the one that reaches back furthest."""
    is_empty = copy.contents is Contents.LOST and not copy.remains and copy.ballot.empty_at <= copy.log.last
    return is_empty and bool(env.remote and copy.datastore.flush_rules)


def continue_empty(env: Environment, copy: LocalCopy, epoch: int) -> Job[None]:
    """Give an empty cache the position of its log's end. A catch-up then adds the items."""
    if not (is_empty_cache(env, copy) and (saved := _known_origins(copy.log))):
        return
    seq, copy.origins = saved
    for page in copy.log.pages(seq):
        copy.origins = copy.origins_with(entry.origins for entry in page)
        yield from copy.datastore.pause()
    is_damaged = seq + 1 < copy.log.first
    if is_damaged or not remote_origins(copy.origins) or copy.origins.get(slot(Slot.FILL), 0) % 2:
        return
    log.warning("shard %s: all items are lost; the log goes on, and the other datacenters add theirs", copy.name)
    copy.origins = copy.origins_with(({slot(Slot.EXPIRED): epoch << SEQ_BITS | copy.log.last + 1},))
    copy.contents = Contents.EXACT
    yield from copy.save()


def is_due(env: Environment, copy: LocalCopy) -> bool:
    """Return whether a new leader needs a rebase."""
    has_too_many = ALL_KEYS in copy.dirty or len(copy.dirty) > CHECKPOINTED_KEYS_MOST
    return not copy.has_position or has_too_many or unsent_entries.needs_rebase(env, copy)


def rebase(env: Environment, copy: LocalCopy, source: Source) -> Job[bool]:
    """Return False if the table needs more entries first. The caller then calls again, unless it no longer leads."""
    keeps_table = copy.has_position
    if keeps_table and not copy.log.index_recent(env.limits.recent_bytes):
        yield from copy.datastore.pause()
        return False
    log.warning("shard %s: the log starts anew from this node's datastore", copy.name)
    if not copy.has_position:  # so the other datacenters send all their keys
        copy.origins = {one: last for one, last in copy.origins.items() if one < RESET}
        copy.origins |= {RESET: env.host.nonce()} if env.remote else {}
    # Other datacenters know entries that a damaged log has lost. The shard's vector must still claim those that the
    # datastore has, or their writes would be repeated. No new entry may take a number of a former origin.
    is_known = keeps_table and bool(env.remote)
    reached = copy.ahead if is_known and copy.contents is Contents.AHEAD else START
    least = copy.origins.get(slot(Slot.START), 0) + 1 if is_known else 0
    source.end_scans()
    copy.mark_lost(Remains.KEYS, max(copy.contents, Contents.LOST))
    yield from copy.save()
    term = isolated_term(env.host.nonce())
    copy.log.rebase(term, keeps_table=keeps_table, has_remote=bool(env.remote), reached=reached, least=least)
    copy.contents = Contents.EXACT
    yield from copy.save()
    return True


def entry_of_prior_keys(entries: EntryLog) -> int:
    """Return the entry that stands for the keys of the log's founder, if the log knows all later writes. Else 0."""
    seq = FIRST_BEHIND_KEYS - 1
    return seq if role_of(entries.term_at(seq)) is Role.ISOLATED_LEADER and entries.acknowledged_after == seq else 0


def adopt(copy: LocalCopy, terms: Sequence[tuple[int, int]]) -> Job[None]:
    """Take a follower's own keys as the start of the leader's log. `has_prior_keys` says that they may differ."""
    copy.log.reset(terms, FIRST_BEHIND_KEYS - 1)
    copy.contents = Contents.EXACT
    yield from copy.save()
