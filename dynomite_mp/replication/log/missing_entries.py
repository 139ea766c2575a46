"""A replica that has lost its datastore still has its log. The best remaining replica may be missing the end of that
log, so it fetches and applies those entries before it stands for election. Likewise, a whole replica applies the
longer log of one that has unmerged entries, and dirty keys or a clock that was ahead.

    best replica --FetchEntries(the end of its log)--> replica whose log is ahead of its position
                 <--Entries(the next ones, or none)--

No leader takes part, and nothing is acknowledged or committed. By log matching, the result is as if the entries had
come from their leader. As in a replay of the replica's own log, no value can be reloaded, so keys may stay dirty.
"""

import math
from collections.abc import Mapping

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import SEQ, START, Position, entry_of
from dynomite_mp.protocol.log.messages import Contents, Entries, FetchEntries, Status
from dynomite_mp.replication.log.bulk import VALUES
from dynomite_mp.replication.log.entry_log import ALL_KEYS
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy


class MissingEntries:
    def __init__(self, env: Environment, copy: LocalCopy) -> None:
        self._env = env
        self._copy = copy
        self.source = ""  # the replica that it is fetching from
        self._refused: set[str] = set()  # their logs do not continue this one
        self._asked_ms = -math.inf

    @property
    def _end(self) -> Position:
        return self._copy.log.term, self._copy.log.last

    @property
    def _can_apply(self) -> bool:
        """A datastore that is ahead of its log would execute writes twice, or keep parts of transactions."""
        copy = self._copy
        knows_skipped = ALL_KEYS not in copy.dirty or ALL_KEYS in copy.unconfirmed
        is_exact = copy.contents is Contents.EXACT and knows_skipped and not copy.ballot.has_prior_keys
        return is_exact and copy.ballot.is_member and copy.log.position_at(copy.log.last) > START

    @property
    def can_fetch(self) -> bool:
        """See Status. Another replica may wait for this one while it says so."""
        return self._can_apply and not self._refused

    def fetch(self, sources: Mapping[str, Status], *, is_busy: bool) -> bool:
        """Ask the source with the newest log that may continue this one. Return whether there is such a source."""
        env, copy, before = self._env, self._copy, self.source
        own = copy.log.position_at(copy.log.last)
        ends = {one: max(it.logged, it.position if it.unmerged else START) for one, it in sources.items()}
        able = [one for one, end in ends.items() if end > own and one not in self._refused]
        self.source = max(able, key=ends.__getitem__) if able and self._can_apply else ""
        if self.source and not is_busy and (self.source != before or env.now_ms > self._asked_ms + env.heartbeat_ms):
            self._asked_ms = env.now_ms
            env.send(self.source, copy.name, FetchEntries(self._end, copy.ballot.base, copy.log.epoch_ids))
        return bool(self.source)

    def stop(self) -> None:
        self.source = ""
        self._refused.clear()

    def on_fetch(self, member: str, fetch: FetchEntries) -> None:
        """Answer without the last entries of an isolated leader. Those are merged after the election."""
        copy, (term, seq) = self._copy, fetch.after
        if self._env.bulk.is_sending(member, (copy.name, VALUES)):
            return
        whole = copy.log.detached or copy.log
        count = whole.position_at(whole.last)[SEQ] - seq
        count = min(count, copy.commit - seq) if seq < copy.commit else count  # the others may be uncommitted
        continues = count > 0 and whole.term_at(seq) == term and copy.ballot.base == fetch.base
        continues = continues and whole.is_same_epoch(term, fetch.epoch_ids)
        packed = whole.read(seq + 1)[:count] if continues else []
        self._env.send(member, copy.name, Entries(fetch.after, packed, copy.commit, whole.epoch_ids))

    def accepts(self, sender: str, message: Entries) -> bool:
        """Return whether the answer has entries to apply now. A refusal stands although the log has grown since,
        because an isolated leader may never stop writing."""
        if not message.entries and sender == self.source:
            self._refused.add(sender)
            self._env.has_update = True
        return bool(message.entries) and (sender, message.after) == (self.source, self._end) and self._can_apply

    def apply(self, message: Entries) -> Job[None]:
        copy, entries = self._copy, [entry_of(one) for one in message.entries]
        yield from copy.before_replay(entries) if entries[0].seq > message.commit else ()
        copy.log.take_epoch_ids(message.epoch_ids)
        yield from copy.apply(entries, message.entries, False)
        copy.commit, self._asked_ms = max(copy.commit, entries[-1].commit), -math.inf
        self._refused.clear()  # a trimmed log may continue from here
        for entry in entries:
            self._env.host.on_written(entry.keys)
