"""Applies entries to a follower's Redis. Their commands go from the entry's bytes to the datastore as they are.

A follower is an ordinary Redis, which expires and evicts keys on its own. So it checks what an entry expects:

    the key did not exist at the leader      UNLINK before the entry
    it existed, and can expire or be evicted EXISTS before the entry; if it is missing, the key is dirty
    hash fields can expire                   HPEXPIRETIME behind the entry; see field_deadlines
    a write has an expected reply            if the reply differs or is an error, the key is dirty
    a flush or a swap has taken effect       if the datastore refuses it, ALL_KEYS is dirty, and a full sync follows
    the datastore takes the transaction      if a large one has ended its connection twice, all its keys are dirty

A missing key counts as expired until it is reloaded. Later writes still run, because they may move values to other
keys. Whatever they leave of that key is removed, unless they replace it whole. Writes of other dirty keys are skipped.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from dynomite_mp.datastore.interface import ALL_KEYS, Job
from dynomite_mp.datastore.redis.calls import PAUSE_EVERY
from dynomite_mp.datastore.redis.existing_databases import Step
from dynomite_mp.datastore.redis.expectations import add_entry, are_expected
from dynomite_mp.datastore.redis.field_rewrites import only_rewrites, with_rewrites
from dynomite_mp.datastore.redis.key_conflicts import by_key
from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.partial_values import differing_fields
from dynomite_mp.datastore.redis.renames import copies_key
from dynomite_mp.datastore.redis.steps import as_steps, in_turn, steps_of
from dynomite_mp.datastore.redis.swaps import emptied_by, in_others, swapped_by
from dynomite_mp.datastore.redis.transactions import HEADS, TOO_LONG, Full, Rejected, Transactions, trouble
from dynomite_mp.datastore.work import Applied
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    EXPECT,
    KEYS,
    KIND,
    ORIGIN,
    OVERWRITE,
    RELOAD,
    WRITES,
    Entry,
    Write,
)
from dynomite_mp.protocol.log.slices import Strings, Writes, as_strings, as_writes
from dynomite_mp.protocol.redis.replies import error_line, is_error
from dynomite_mp.protocol.redis.script_rights import HEAD, Rights, opened

QUERY_BYTES_LEAST: Final = 256 << 10  # with its overhead, it fits the lowest client-query-buffer-limit
ARGUMENTS_MOST: Final = 7900  # of a call in a script
TRIES, RETRY_EVERY = 2, 5  # the limit may have been raised meanwhile
EARLIER: Final = -1  # in place of the sequence number of a key that was dirty before
MOVE_NOTHING: Final = (b"", b"flushdb", b"flushall")
REPLACING: Final = re.compile(rb"\*\d+\r\n\$\d\r\n(?:SET|MSET|DEL|UNLINK|RESTORE)\r\n", re.IGNORECASE)


class Applier:
    def __init__(self, transactions: Transactions, rights: Rights) -> None:
        self._transactions = transactions
        self._rights = rights
        self._refused: dict[bytes, int] = {}  # the dirty keys that no expiry explains, from which entry on
        self._is_missing: dict[bytes, bool] = {}  # the keys that an unexpected reply has made dirty
        self._unfinished = self._unfinished_bytes = 0  # large transactions since the last that has ended

    def write(self, steps: Sequence[Step], record: bytes) -> Job[Strings]:
        """Run the steps and store the record, even if the datastore is full."""
        rewrites = self._transactions.rewrites_fields and _may_ask_for_deadlines(steps)
        try:
            return (yield from self._transactions.together(with_rewrites(steps) if rewrites else steps, record, 2))
        except Full:
            if too_long := _too_long_for_a_script(steps):
                raise Rejected(too_long) from None
            replies = yield from self._transactions.forced(steps, record)
        if rewrites:  # forced steps run in a script, which cannot call another
            yield from self._transactions.one_by_one(only_rewrites(steps), 2)
        return as_strings(replies)

    def apply(
        self, entries: Sequence[Entry], dirty: Collection[bytes], record: bytes, is_partial: bool
    ) -> Job[Applied]:
        """See Datastore.apply. The writes are looked at one by one only if one of them cannot be applied as it is."""
        applied, checks_all = Applied(), is_partial or self._transactions.evicts
        if is_partial:
            entries = [_single_key_writes(entry, applied) for entry in entries]
        writes = Writes()
        seqs: list[int] = []
        for entry in entries:
            add_entry(writes, entry, checks_all)
            seqs += [entry.seq] * (len(writes) - len(seqs))
        rejected: dict[bytes, int] = {}
        doubted = self._take_doubted(writes, dirty, is_partial) if self._is_missing else None
        if doubted:
            dirty = set(dirty).difference(doubted)
        is_large = writes.size_bytes > QUERY_BYTES_LEAST
        if is_large and self._would_end_connection(writes.size_bytes):
            rejected = {key: entries[0].seq for write in writes for key in write[KEYS] or (ALL_KEYS,)}
            applied.refusal = "the datastore closes the connection; raise its client-query-buffer-limit"
            applied.is_torn, is_large = len(rejected) > 1, False  # the reload takes several steps
        while True:
            if dirty or rejected or writes.has_keyless or writes.has_commandless:
                applied.dirty, applied.replaced = {}, set()
                chosen, seqs = self._writes_of(entries, dirty, rejected, applied, checks_all)
                writes = as_writes(chosen)
            if len(writes) > PAUSE_EVERY:
                yield from self._transactions.pause()
                yield from self._transactions.announce(len(writes))
            try:
                replies = yield from self.write(steps_of(writes), record)
                break
            except Rejected as rejection:
                _note_rejection(applied, rejected, list(writes), seqs, rejection.replies)
                if TOO_LONG in rejection.replies.values():  # that is rare, so whole entries are reloaded
                    first = min(rejected.values())
                    rejected |= {key: first for entry in entries if entry.seq >= first for key in entry.keys}
        if is_large:
            self._unfinished = 0
        if writes.has_keyless:
            self._transactions.note_flushes(writes)
        if doubted or not are_expected(writes, replies):
            failed = self._note_failures(applied, writes, seqs, replies, doubted or {})
            applied.is_torn |= max(map(len, _written_with(failed, entries)), default=0) > 1
            rejected |= failed
        if rejected or self._refused:
            self._refused = rejected | {key: 0 for key in self._refused if key in dirty}
            for keys in _written_with(self._refused, entries):  # even if all are skipped, a reload may end halfway
                applied.is_torn |= len(set(keys)) > 1
        return applied

    def keep_applying(self, keys: Iterable[bytes]) -> None:
        self._is_missing |= dict.fromkeys(keys, False)

    def _take_doubted(self, writes: Writes, dirty: Collection[bytes], is_partial: bool) -> dict[bytes, bool]:
        """Return the dirty keys whose writes are to run. A reload passes here too, which ends the doubt."""
        known = self._is_missing
        if is_partial or writes.has_keyless or self._refused:
            known.clear()
        found = {key: known.pop(key) for write in writes for key in write[KEYS] if key in known}
        return {key: is_missing for key, is_missing in found.items() if key in dirty}

    def _note_failures(
        self, applied: Applied, writes: Writes, seqs: list[int], replies: Strings, doubted: dict[bytes, bool]
    ) -> dict[bytes, int]:
        """Return the keys with an error that no earlier difference explains."""
        failed, refused = Applied(), dict[bytes, int]()
        failed.dirty, failed.partial = dict.fromkeys(doubted, EARLIER), [key for key in doubted if doubted[key]]
        for write, seq, reply in zip(writes, seqs, replies, strict=True):
            if is_error(reply) and write[KIND] != EXPECT and failed.dirty.keys().isdisjoint(write[KEYS]):
                refused |= dict.fromkeys(write[KEYS], seq)
            _note_reply(failed, write, seq, reply)
        applied.fields = differing_fields(writes, replies, failed.dirty.keys() - applied.dirty.keys())
        applied.replaced = {*applied.replaced, *(key for key in doubted if failed.dirty.get(key) != EARLIER)}
        for key, seq in failed.dirty.items():
            if seq != EARLIER:
                applied.dirty[key] = min(seq, applied.dirty.get(key, seq))
        applied.partial, applied.refusal = failed.partial, failed.refusal or applied.refusal
        if not refused:
            self._is_missing |= dict.fromkeys(failed.dirty, False) | dict.fromkeys(failed.partial, True)
        return refused

    def _would_end_connection(self, size_bytes: int) -> bool:
        self._unfinished += 1
        if self._unfinished > TRIES and self._unfinished % RETRY_EVERY and 2 * size_bytes > self._unfinished_bytes:
            return True
        self._unfinished_bytes = size_bytes
        return False

    def _writes_of(
        self, entries: Sequence[Entry], dirty: Collection[bytes], rejected: dict[bytes, int], applied: Applied,
        checks_all: bool,
    ) -> tuple[list[Write], list[int]]:  # fmt: skip
        """What the datastore is sent, and the sequence number of each. Writes that are left out make keys dirty."""
        writes: list[Write] = []
        seqs: list[int] = []
        found, replaced = applied.dirty, applied.replaced
        for entry in entries:
            found |= {key: seq for key, seq in rejected.items() if seq <= entry.seq and key not in found}
            own = Writes()
            add_entry(own, entry, checks_all)
            is_plain = not (dirty or found or own.has_keyless or own.has_commandless)
            writes += own if is_plain else ()
            for write in () if is_plain else own:
                keys = write[KEYS]
                if not keys and ALL_KEYS in found:
                    continue
                is_dirty = any(key in found or (key in dirty and key not in replaced) for key in keys)
                if is_dirty and _replaces(write) and not any(key in rejected for key in keys):
                    replaced.update(key for key in keys if key in dirty)
                    for key in keys:
                        found.pop(key, None)
                    writes.append(write)
                elif write[KIND] == RELOAD or is_dirty:
                    for key in keys:
                        found.setdefault(key, entry.seq)
                elif swapped := swapped_by(write):
                    for key in in_others([*found, *(key for key in dirty if key not in replaced)], swapped):
                        found.setdefault(key, entry.seq)
                    applied.has_moved_keys = True
                    writes.append(write)
                elif not keys and write[COMMAND].startswith(HEAD):  # a script of an earlier release's entry
                    rules, script = opened(write[COMMAND])
                    writes += [(*write[:COMMAND], one, b"", 0) for one in self._rights.around([rules], [script])]
                elif write[COMMAND]:
                    writes.append(write)
            seqs += [entry.seq] * (len(writes) - len(seqs))
        return writes, seqs


def _too_long_for_a_script(steps: Sequence[Step]) -> dict[int, bytes]:
    heads = {at: command[:64].split(b"\r\n") for at, (_, command) in enumerate(steps) if len(command) > ARGUMENTS_MOST}
    return {
        at: TOO_LONG for at, one in heads.items() if int(one[0][1:]) > ARGUMENTS_MOST and one[2].lower() not in HEADS
    }


def _written_with(refused: dict[bytes, int], entries: Sequence[Entry]) -> Iterator[list[bytes]]:
    """Yield the keys of each write, for each client's operation that has a refused key."""
    for entry in entries if refused else ():
        for operation in entry.operations:
            keys = [key for write in operation[WRITES] if write[KIND] != EXPECT for key in write[KEYS]]
            if operation[ORIGIN] and any(key in refused and refused[key] <= entry.seq for key in keys):
                yield keys


def _may_ask_for_deadlines(steps: Sequence[Step]) -> bool:
    """Search all steps at once, which creates no object for each of them."""
    return b"\nHPEXPIRETIME\r" in in_turn(as_steps(steps), b"", b"")[0]


def _note_rejection(
    applied: Applied, rejected: dict[bytes, int], writes: list[Write], seqs: list[int], replies: dict[int, bytes]
) -> None:
    for at, reply in replies.items():
        applied.refusal = trouble(reply).detail
        for key in writes[at][KEYS] or (ALL_KEYS,):
            rejected[key] = min(seqs[at], rejected.get(key, seqs[at]))


def _single_key_writes(entry: Entry, applied: Applied) -> Entry:
    """During a sync, RENAME from a stale key would spoil a key that is already copied. Such keys are reloaded."""
    writes = [part for operation in entry.operations for write in operation[WRITES] for part in by_key(write)]
    applied.has_moved_keys |= any(not write[KEYS] and name_of(write) not in MOVE_NOTHING for write in writes)
    return entry._replace(operations=[(0, 0, 0, None, writes, 0)])


def _replaces(write: Write) -> bool:
    """Whether the write's keys end the same whatever they held before."""
    return write[KIND] == OVERWRITE and REPLACING.match(write[COMMAND]) is not None


def _note_reply(applied: Applied, write: Write, seq: int, reply: bytes) -> None:
    """A write that failed makes its keys dirty, and so does one that has read or moved a dirty key."""
    kind, _, keys, _, expected, _ = write
    moves_missing_key = bool(applied.partial) and copies_key(write) and keys[0] in applied.partial
    if is_error(reply):
        applied.refusal = trouble(reply).detail
        if not keys and emptied_by(write) and reply != error_line("few_databases"):
            keys = (ALL_KEYS,)
    elif swapped := swapped_by(write):
        keys = tuple(in_others(applied.dirty, swapped))
        applied.partial = [name for key in applied.partial for name in in_others([key], swapped) or [key]]
    elif applied.dirty and _replaces(write):
        for key in keys:
            if applied.dirty.pop(key, None) is not None:
                applied.partial = [one for one in applied.partial if one != key]
        return
    elif not (expected and reply != expected) and not any(key in applied.dirty for key in keys):
        return
    elif kind == EXPECT and reply == b":0\r\n":
        applied.partial += keys
    elif applied.partial and len(keys) > 1 and expected in (b"", reply) and name_of(write) != b"pfmerge":
        targets = [part[KEYS][0] for part in by_key(write)]  # they no longer have their former deadlines
        applied.partial = [one for one in applied.partial if one not in targets]
    if moves_missing_key:
        left = [one for one in applied.partial if one != keys[0] or name_of(write) == b"copy"]
        applied.partial = [*left, keys[1]]  # the target has inherited the deadline
    for key in keys:
        applied.dirty.setdefault(key, seq)
