"""How a replica goes on from its stored position, when its datastore or its log may have lost their last writes.

    the log has the record's entry                 the datastore replays the later entries
    the log ends just before that transaction      the datastore is ahead, and the transaction's keys are dirty
    the log ends earlier, or has another history   it goes on from the record, unless it has unmerged entries

Invariant: the replica's position is before a transaction that is not known to be whole; see checked_records.py.
"""

import logging
from typing import TYPE_CHECKING

from dynomite_mp.datastore.interface import ALL_KEYS, Job
from dynomite_mp.protocol.log.entries import START, Position
from dynomite_mp.protocol.log.messages import Contents, Remains, Role, is_later_epoch, role_of
from dynomite_mp.replication.log.checked_records import UNCHECKED, confirms, split_journal
from dynomite_mp.replication.log.entry_log import may_write_any_key
from dynomite_mp.replication.log.stored_state import ORIGINS, Record, lowest_first

if TYPE_CHECKING:
    from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


def resume(copy: "LocalCopy", record: Record, *, is_interrupted: bool) -> Job[None]:
    """`is_interrupted`: the datastore may have only a part of the record's transaction."""
    if is_interrupted and record.has_flush and copy.datastore.flush_rules:
        yield from copy.datastore.flush_rules.finish_flush()  # the origins claim it
    is_unchecked, (keys, copy.unconfirmed) = UNCHECKED in record.journal, split_journal(record.journal)
    record = record._replace(journal=keys)
    is_logged = record.seq <= copy.log.last and (not record.seq or copy.log.term_at(record.seq) == record.term)
    if not is_logged:
        _meet_log(copy, record, needs_previous=is_interrupted or is_unchecked)
    elif is_unchecked and (entry := copy.log.as_stored(record.seq)):
        is_unchecked = is_interrupted = not confirms(entry, record.checksum)
    if (is_interrupted or is_unchecked) and copy.has_position and record.previous < record.seq <= copy.log.last:
        if is_logged:
            copy.raise_floor()
        copy.mark_unconfirmed([ORIGINS, *keys] if is_interrupted else keys, record.previous + 1)
    if is_interrupted and ORIGINS in copy.dirty:
        copy.contents = Contents.MIXED  # `origins` may name requests that never ran
    if is_logged and record.seq < copy.log.last:
        yield from _replay(copy, record.seq)


def _meet_log(copy: "LocalCopy", record: Record, *, needs_previous: bool) -> None:
    """`needs_previous`: the replica's position will be the one before the record's transaction."""
    last, term, is_isolated = copy.log.last, copy.log.term, role_of(record.term) is Role.ISOLATED_LEADER
    if is_isolated and record.seq > last and not (copy.ballot.unmerged_from or copy.ballot.remembers):
        copy.promise(unmerged_from=last + 1)  # the ballot is lost or old, so only the record shows those writes
    ballot, is_cut = copy.ballot, copy.log.was_damaged and is_isolated
    # The process has ended between the transaction and the log. A cut entry may have been answered, however.
    is_next = record.previous == last < record.seq and record.previous_term in (None, term)
    continues_log = record.term == term or is_later_epoch(record.term, term) or ballot.unmerged_from > last
    is_prepared = record.seq == 1 and ballot.floor == (record.term, 1)  # by a move, which writes no entry
    if record.seq > last and not (is_next or is_prepared):
        copy.doubt("its log ends before the stored position")
    if is_next or (ballot.unmerged_from and record.seq > last and (continues_log or is_cut)):
        copy.contents = max(copy.contents, Contents.AHEAD)
        copy.ahead = (record.term, record.seq) if role_of(record.term) is Role.LEADER else copy.ahead
        copy.mark_dirty([ORIGINS, *(record.journal if is_next and not is_cut else [ALL_KEYS])], last + 1)
    elif ballot.unmerged_from:
        _keep_log(copy, (record.term, record.seq) if role_of(record.term) is Role.LEADER else START)
    else:  # the datastore's position is verified by its keys, so the log goes on from there
        terms = {record.term: record.seq}
        if needs_previous and record.previous_term and record.previous < record.seq:
            terms = {record.previous_term: record.previous}
            terms.setdefault(record.term, record.previous + 1)
        copy.raise_floor()
        copy.log.reset(list(terms.items()), record.seq)
        copy.commit = 0  # that entry may be of another history
        copy.mark_unconfirmed(record.journal, record.seq + 1)


def _replay(copy: "LocalCopy", seq: int) -> Job[None]:
    """Replay the log into a datastore that has lost its last writes, or was restored from an older copy."""
    log.warning("shard %s: the datastore is at entry %d of %d; replaying the log", copy.name, seq, copy.log.last)
    copy.raise_floor()
    for page in copy.log.pages(seq, copy.commit):
        if page[0].seq != seq + 1:
            break
        # The log has these entries, so the journal does not cover a kill before the result is checked.
        keys = [key for entry in page for key in entry.keys if key not in copy.dirty]
        keys += [ALL_KEYS] if any(map(may_write_any_key, page)) else []
        yield from copy.before_replay(page) if page[0].seq > copy.commit else ()
        copy.unconfirmed.update(keys)
        copy.origins, _ = yield from copy.execute(page, lowest_first(dict.fromkeys(keys, seq + 1) | copy.dirty))
        copy.unconfirmed.intersection_update(copy.dirty)
        seq = page[-1].seq
        yield from copy.datastore.save(copy.record(page[-1].term, seq, (), copy.origins))
    if seq < copy.log.last and copy.ballot.unmerged_from:
        _keep_log(copy, copy.log.position_at(seq))
    elif seq < copy.log.last:
        copy.log.detach(seq)


def _keep_log(copy: "LocalCopy", reached: Position) -> None:
    """Give up the position instead of the log, which has entries that no other replica has. An unclean election still
    ranks the keys by what they have reached, because the log may be far ahead of them."""
    copy.mark_lost(Remains.KEYS, reached=max(reached, copy.ahead))
