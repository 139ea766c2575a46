"""A leader's transaction with memcached: the requests of many clients, and what each of them has written.

Followers get whole items (see writes). If a request does not contain the resulting item, as with incr and append, the
leader reads the item right behind it in the same pipeline. Only the log writes the shard's keys, so nothing comes
between the two. The reply of an ma or an append with N, or of an mg with N and R, does not say whether it has
created the item. So the leader also looks for the item right before it.

memcached ignores the T of an ma while an unsent reply refers to the item. So such an ma starts a new pipeline if the
current one has used its key.

Replicas evict separately, so a write that fails is logged too:

- If it finds no item, followers and other datacenters delete theirs. They would keep serving a value that the client
  has tried to change.
- If an add finds an item, followers that have evicted it get it. The client would miss there for ever, and add in vain.
- If memcached refuses it, only the loss of the item is logged. A merge would take a whole item for a newer value.
- If memcached refuses a write that was acknowledged elsewhere, the leader deletes the outdated item, like a follower.

Invariants:
- An entry's size is bounded, although a request of a few bytes may put a whole item into it.
- A merged change that finds no item is logged too, because an earlier item may still arrive from a third datacenter
  or an outbox. So the log needs no CANCELLED write for an early entry. The sender is asked for the whole item. If
  that is outdated, a miss is logged instead.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from dynomite_mp.datastore.interface import Attempts, Job
from dynomite_mp.datastore.memcached.delayed_flush import IF_PENDING, with_deadline
from dynomite_mp.datastore.memcached.delayed_flush import KEY as DELAYED_FLUSH
from dynomite_mp.datastore.memcached.keyspace import Keyspace
from dynomite_mp.datastore.memcached.merge import NO_COPY, TOUCHES, ends_item, write_of_miss
from dynomite_mp.datastore.memcached.transactions import CLOCK_NOISE_S, NO_OP, Transactions
from dynomite_mp.datastore.memcached.writes import (
    APPENDING,
    APPENDING_START,
    FLUSH,
    FLUSH_START,
    HIT,
    OVERWRITES,
    Words,
    deletion,
    flags_in,
    keys_in,
    miss,
    with_added_part,
    with_increment,
)
from dynomite_mp.datastore.work import Executed, Work
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    EXPECT,
    EXPECTED,
    KEPT,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    REPLAY,
    RESERVED,
    Write,
    is_kept,
    kept_in,
    unpack,
)
from dynomite_mp.protocol.memcache.binary import FLUSH_OFF
from dynomite_mp.protocol.memcache.cas_ids import CasIds
from dynomite_mp.protocol.memcache.commands import COMMANDS, WITH_IDS
from dynomite_mp.protocol.memcache.conditional_stores import NO_SUCH_ID, ConditionalStore, is_conditional
from dynomite_mp.protocol.memcache.effects import FAILED, UNCHANGED, effect_of, effect_of_meta_get, effect_of_probe
from dynomite_mp.protocol.memcache.forms import absolute_request, relative_request, text_of
from dynomite_mp.protocol.memcache.items import ITEM_FLAGS, Item, copy_of, flag_returned, item_in, line_of, peek, put
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

WRITES: Final = frozenset(row.name.encode() for row in COMMANDS if row.access == "write") - {b"mc:gets"}
PROBED: Final = frozenset(row.name.encode() for row in COMMANDS if row.replicate == "effect:keys")
INCREMENTS: Final = frozenset({b"mc:incr", b"mc:decr", b"mc:ma"})
LOG_ITEM: Final = (PROBED - INCREMENTS) | {b"mc:gat", b"mc:gats", b"mc:mg.led"}
"""The entry of such a write has an item of unknown size, as its result or in its reply."""
HAVE_IDS: Final = frozenset(name.encode() for name in WITH_IDS)
MISSES: Final = (b"NOT_FOUND", b"NF", b"EN")
NOT_STORED: Final = (b"NOT_STORED", b"NS")
OK: Final = b"OK\r\n"
UNKNOWN_PER_ITEM: Final = 8
"""So many items of unknown size count as one of the largest size. With fewer, small items need more transactions."""
OFFERED_AT_ONCE, OFFERED_BYTES = 16, 4 << 20


class Step:
    """One command. The plan of a Work is a list of these."""

    def __init__(self, command: bytes, words: Words, kind: int | None = None, may_copy: bool = False) -> None:
        self.command, self.words = command, words
        self.kind = kind
        """The kind of its write, if that was decided by a coordinator or a merge."""
        self.may_copy = may_copy
        """If it finds no item, the item of its sender is good enough. Otherwise it is logged as a miss."""
        self.hides_creation = _hides_creation(words)
        self.is_probed = words[0] in PROBED or (words[0] == b"mc:ms.led" and _has_flag(words, b"I"))
        self.repeats_append = kind is not None and words[0] == APPENDING
        """A merge may repeat many on a large item, so only the last of a transaction logs that item."""
        self.store: ConditionalStore | None = None


class MemcacheExecutor:
    """See datastore.interface.Executor."""

    def __init__(self, transactions: Transactions, keyspace: Keyspace, ids: CasIds) -> None:
        self._transactions = transactions
        self._keyspace = keyspace
        self._ids = ids

    def forget_old(self, now_ms: int) -> None:
        """Do nothing, because this executor keeps no state between transactions."""

    def take_unlogged_reads(self) -> list[bytes]:
        return []

    @property
    def attempts(self) -> dict[int, Attempts]:
        return {}

    def prepare(self, command: bytes, protocol: int, now_ms: int) -> Work:
        is_flush = command.startswith(FLUSH_START)
        if not self._keyspace.is_flush_allowed and (is_flush or words_in(command)[1:2] == [DELAYED_FLUSH]):
            return Work(False, (), [], len(command), reply=FLUSH_OFF + b"\r\n")
        if is_flush:
            return self.prepare_writes([self._keyspace.flush_except(())])
        command = absolute_request(command, now_ms)
        words = words_in(command)
        if words[1] == DELAYED_FLUSH:
            if any(flag.startswith(IF_PENDING) for flag in flags_in(words)):
                return self._prepare_if_pending(command)
            command = with_deadline(command, now_ms)
            words = words_in(command)
        keys, name = keys_in(words), words[0]
        if RESERVED in command and any(key.startswith(RESERVED) for key in keys):
            return Work(False, (), [], len(command), reply=error_line("reserved_key"))
        if name not in WRITES or (name == b"mc:mg.led" and not any(flag[0] in b"TNR" for flag in flags_in(words))):
            return Work(False, (), [Step(command, words)], len(command))
        size_bytes = len(command) + (self._keyspace.item_bytes_most // UNKNOWN_PER_ITEM if name in LOG_ITEM else 0)
        return Work(True, keys, [Step(command, words)], size_bytes, is_overwrite=name in OVERWRITES)

    def _prepare_if_pending(self, command: bytes) -> Work:
        """The removal of a finished flush is logged as a miss, so that a concurrent delayed flush stays."""
        flush = self._transactions.delayed.flush
        if flush and command == flush.removal():
            work = self.prepare_writes([(*miss(DELAYED_FLUSH)[:4], NO_COPY, 0)])
        else:
            work = Work(False, (), [], len(command))
            work.reply = b"HD\r\n" if flush and command == flush.check() else b"EN\r\n"
        work.watched = [DELAYED_FLUSH]
        return work

    def prepare_run(self, commands: Sequence[bytes], protocol: int, now_ms: int) -> Work:
        raise AssertionError("MemcacheCommands.joining accepts no command")

    def accepts(self, values: Sequence[Write]) -> Job[bool]:
        yield from ()
        return True

    def prepare_writes(self, writes: Sequence[Write]) -> Work:
        if len(writes) == 1 and writes[0][KIND] != OVERWRITE and is_kept(writes[0]):
            work = Work(True, (), [], len(writes[0][EXPECTED]))
            work.writes = _kept_with_key(writes[0])
            return work
        if len(writes) == 1 and not writes[0][KEYS]:
            work = Work(True, (), None, len(FLUSH) + len(writes[0][EXPECTED]), has_other_keys=True)
            work.writes = list(writes)
            return work
        writes = [write for write in writes if write[COMMAND]]
        steps = [Step(one[COMMAND], words_in(one[COMMAND]), one[KIND], one[EXPECTED] != NO_COPY) for one in writes]
        is_overwrite = all(write[KIND] == OVERWRITE for write in writes)
        size_bytes = sum(len(write[COMMAND]) for write in writes)
        appends = [step for step in steps if step.repeats_append]
        size_bytes += len(appends) * self._keyspace.item_bytes_most // UNKNOWN_PER_ITEM
        return Work(True, [write[KEYS][0] for write in writes], steps, size_bytes, is_overwrite=is_overwrite)

    def run(self, works: Sequence[Work], record: bytes | None, clock_ms: Callable[[], int]) -> Job[Executed]:
        executed, first = Executed(), 0
        for at in [at for at, work in enumerate(works) if work.plan is None]:
            yield from self._run_part(works[first:at], record, executed, clock_ms, is_last=False)
            yield from self._keyspace.flush(works[at].writes[0])
            works[at].reply = OK
            record, first = None, at + 1
        yield from self._run_part(works[first:], record, executed, clock_ms, is_last=True)
        return executed

    def _run_part(
        self, works: Sequence[Work], record: bytes | None, executed: Executed, clock_ms: Callable[[], int],
        *, is_last: bool,
    ) -> Job[None]:  # fmt: skip
        """Run works among which there is no flush."""
        refused: list[tuple[Work, bytes]] = []
        outdated: dict[bytes, Work] = {}  # the last work that has written each outdated item
        flags: list[bytes] = []
        steps = [step for work in works for step in work.plan]
        sent_ms = clock_ms()
        replies = iter((yield from self._send(steps, record, sent_ms, is_last=is_last)))
        now_ms = clock_ms()
        for work in works:
            writes: list[Write] = [] if work.plan else list(work.writes)
            for step in work.plan:
                is_new = step.hides_creation and next(replies).startswith(b"NF")
                if step.store is None:
                    reply = next(replies)
                else:
                    reply = step.store.reply(list(islice(replies, len(step.store.first))), next(replies))
                probed = next(replies) if step.is_probed else b""
                if probed and (returned := flag_returned(step.words[1], probed)):
                    flags.append(returned)
                work.reply = self._ids.answered(reply) if step.words[0] in HAVE_IDS else reply
                if not work.is_write:
                    continue
                if reply.startswith(FAILED) or (step.repeats_append and _is_too_long(reply, probed)):
                    made = yield from self._after_failure(step)
                    if step.kind is not None and not made:
                        outdated[step.words[1]] = work
                    missing: Sequence[bytes] = ()
                else:
                    made, missing = _writes_of(step, reply, probed, now_ms, is_new)
                    if outdated:
                        _update_outdated(outdated, work, made)
                if missing:
                    _note_missing(missing, executed)
                    made = _writes_of_miss(work, step, missing, made)
                elif step.kind is None and reply.startswith(NOT_STORED) and _is_add(step.words):
                    refused.append((work, step.words[1]))
                for write in made:
                    executed.keys.add(write[KEYS][0])
                writes += made
            work.writes = writes
        if flags:
            yield from self._transactions.read(flags)
        if [step for step in steps if step.repeats_append]:
            yield from self._log_appended_items(works, now_ms)
        if outdated:
            yield from self._delete_outdated(outdated, executed, is_last=is_last)
        if now_ms - sent_ms > 1000 * CLOCK_NOISE_S:
            yield from self._correct_deadlines(works, now_ms, is_last=is_last)
        if refused:
            yield from self._offer_items(refused, executed, now_ms)

    def _log_appended_items(self, works: Sequence[Work], now_ms: int) -> Job[None]:
        """Give each key's last repeated append the resulting item. The earlier ones change nothing at a follower."""
        places = {
            write[KEYS][0]: (work, at)
            for work in works
            for at, write in enumerate(work.writes)
            if write[EXPECTED].startswith(APPENDING_START)
        }
        replies = yield from self._transactions.peek(list(places))
        for (key, (work, at)), reply in zip(places.items(), replies, strict=True):
            work.writes = writes = list(work.writes)
            writes[at] = writes[at][KIND], 0, (key,), put(key, item_in(reply, now_ms // 1000)), writes[at][EXPECTED], 0

    def _delete_outdated(self, outdated: dict[bytes, Work], executed: Executed, *, is_last: bool) -> Job[None]:
        yield from self._transactions.write([text_of(deletion(key)) for key in outdated], None, is_last=is_last)
        for key, work in outdated.items():
            work.writes = [*work.writes, miss(key)]
            executed.keys.add(key)

    def _correct_deadlines(self, works: Sequence[Work], now_ms: int, *, is_last: bool) -> Job[None]:
        """Repeat the effects of a late transaction. memcached has counted their seconds from the execution."""
        writes = [write for work in works for write in work.writes if write[COMMAND]]
        keys = {write[KEYS] for write in writes if relative_request(write[COMMAND], now_ms) != write[COMMAND]}
        ahead_s = self._transactions.ahead_s
        if again := [text_of(relative_request(one[COMMAND], now_ms, ahead_s)) for one in writes if one[KEYS] in keys]:
            yield from self._transactions.write(again, None, is_last=is_last)

    def _send(self, steps: Sequence[Step], record: bytes | None, now_ms: int, *, is_last: bool) -> Job[list[bytes]]:
        """Execute the steps with their probes, and return all replies."""
        commands: list[bytes] = []
        replies: list[bytes] = []
        used: set[bytes] = set()
        for step in steps:
            words = step.words
            if words[0] == b"mc:ma" and words[1] in used and _has_flag(words, b"T"):
                replies += yield from self._transactions.write(commands, record, is_last=False)
                commands, used, record = [], set(), None
            used.update(keys_in(words))
            first = len(commands)
            self._add_commands(step, commands, now_ms)
            if (store := step.store) is not None and store.has_trial:
                if first or record:
                    replies += yield from self._transactions.write(commands[:first], record, is_last=False)
                tried = self._store_after_trial(store, commands[first + len(store.first) + 1 :])
                replies += yield from self._transactions.locked(tried, is_exclusive=True)
                commands, record = [], None
        return replies + (yield from self._transactions.write(commands, record, is_last=is_last))

    def _store_after_trial(self, store: ConditionalStore, probes: list[bytes]) -> Job[list[bytes]]:
        first = yield from self._transactions.read(store.first)
        last = NO_OP if store.refusal(first) else store.last
        return first + (yield from self._transactions.write([last, *probes], None, is_last=False))

    def _add_commands(self, step: Step, commands: list[bytes], now_ms: int) -> None:
        name, key = step.words[0], step.words[1]
        text = text_of(relative_request(step.command, now_ms, self._transactions.ahead_s))
        if step.hides_creation:
            commands.append(line_of(b"md", key, NO_SUCH_ID))
        text = self._ids.asked(text) if name in HAVE_IDS else text
        step.store = ConditionalStore(text) if name.startswith(b"mc:ms.") and is_conditional(text) else None
        commands += (*step.store.first, step.store.last) if step.store else (text,)
        if step.is_probed:
            commands.append(line_of(b"mg", key, b"s" if step.repeats_append else ITEM_FLAGS, b"c u"))

    def _offer_items(self, refused: Sequence[tuple[Work, bytes]], executed: Executed, now_ms: int) -> Job[None]:
        """Log the items that adds have found. An item that this transaction writes reaches the followers anyway.

        Items beyond OFFERED_BYTES are left out. A client that still misses one will add it again.
        """
        works = {key: work for work, key in refused if key not in executed.keys}
        keys, replies, size_bytes = iter(works), list[bytes](), 0
        while size_bytes < OFFERED_BYTES and (some := list(islice(keys, OFFERED_AT_ONCE))):
            found = yield from self._transactions.peek(some)
            replies += found
            size_bytes += sum(map(len, found))
        for (key, work), reply in zip(works.items(), replies, strict=False):
            if commands := copy_of(key, reply, now_ms // 1000):
                work.writes = [(EXPECT, 0, (key,), command, b"", 0) for command in commands]
                executed.keys.add(key)

    def _after_failure(self, step: Step) -> Job[list[Write]]:
        """Return the deletions of a refused command, because memcached deletes some items that it fails to replace.

        An item that exists now has either survived, or was stored by a later command that has its own write.
        """
        keys = keys_in(step.words)
        replies = yield from self._transactions.read([line_of(b"md", key, NO_SUCH_ID) for key in keys])
        return [
            (OVERWRITE, 0, (key,), deletion(key), b"", 0) if step.words[0] in OVERWRITES else miss(key)
            for key, reply in zip(keys, replies, strict=True)
            if not reply.startswith(b"EX")
        ]


def _update_outdated(outdated: dict[bytes, Work], work: Work, writes: Sequence[Write]) -> None:
    """A write that builds on an outdated item leaves it outdated. Any other write makes it current."""
    for write in writes:
        key = write[KEYS][0]
        if write[KIND] in (OVERWRITE, CREATE):
            outdated.pop(key, None)
        elif key in outdated:
            outdated[key] = work


def _writes_of_miss(work: Work, step: Step, missing: Sequence[bytes], made: list[Write]) -> list[Write]:
    """Return the writes of a command that has found no item. A merged change may ask for its sender's item."""
    if step.kind == MODIFY and not made:
        key = step.words[1]
        command, repeated = (peek(key, with_value=False), step.command) if step.is_probed else (step.command, b"")
        made = [(MODIFY, 0, (key,), command, repeated, 0)]
        work.failed = [*work.failed, *missing] if step.may_copy else work.failed
    missed = write_of_miss(step.words) if step.kind is None else miss
    return made if step.may_copy else [*map(missed, missing), *made]


def _note_missing(missing: Sequence[bytes], executed: Executed) -> None:
    for key in missing:
        if key not in executed.keys:  # followers delete absent keys before all writes of the entry
            executed.keys.add(key)
            executed.absent.append(key)


def _kept_with_key(write: Write) -> list[Write]:
    """Return memcached's form of a kept write. It has a key, because followers take a write without one for a flush.

    A leader of release 0.3.0 may merge it, or send it to other datacenters. Its merge rules skip a REPLAY, but fail on
    a write without a command. So the write has a command that changes nothing.
    """
    packed = kept_in(write)
    return [
        (REPLAY, 0, (key,), request(b"mc:md.led", key, line_of(b"md", key, NO_SUCH_ID)), KEPT + packed, 0)
        for key in unpack(packed)[0][KEYS]
    ]


def _is_too_long(reply: bytes, probed: bytes) -> bool:
    """Tell whether memcached has no room for the result of a repeated append."""
    return reply.startswith(b"NS") and probed.startswith(b"HD")


def _is_add(words: Words) -> bool:
    return words[0] == b"mc:add" or (words[0] == b"mc:ms.led" and b"ME" in flags_in(words))


def _has_flag(words: Words, letter: bytes) -> bool:
    return letter in [flag[:1] for flag in flags_in(words)]


def _hides_creation(words: Words) -> bool:
    """Tell whether the command may create its item without saying so in the reply."""
    may_hide = words[0] in (b"mc:ma", APPENDING) or (words[0] == b"mc:mg.led" and _has_flag(words, b"R"))
    return may_hide and _has_flag(words, b"N")


def _writes_of(
    step: Step, reply: bytes, probed: bytes, now_ms: int, is_new: bool
) -> tuple[list[Write], Sequence[bytes]]:
    """Return the writes of an executed command, and the keys for which it found no item.

    `is_new` says that the leader has looked for the item before the command, and that it was missing.
    """
    words = step.words
    name, key = words[:2]
    if name in OVERWRITES:
        if reply.startswith((b"CLIENT_ERROR", b"ERROR")):
            return [], ()
        is_deletion = name == b"mc:md" and (step.kind is None or step.may_copy)  # the log takes an md for a miss
        command = deletion(key) if is_deletion else step.command
        return [(OVERWRITE if step.kind is None else step.kind, 0, (key,), command, b"", 0)], ()
    is_touch = step.kind is None and name in TOUCHES and not reply.startswith((b"CLIENT_ERROR", b"ERROR"))
    if is_touch and ends_item(words, now_ms * 1000):
        return [(OVERWRITE, 0, (one,), deletion(one), b"", 0) for one in keys_in(words)], ()
    if name in (b"mc:gat", b"mc:gats", b"mc:touch"):
        return _touches(words, reply)
    is_add = _is_add(words)
    kind = step.kind if step.kind is not None else CREATE if is_add else MODIFY
    if name in PROBED or (step.is_probed and reply.startswith(b"HD")):
        if reply.startswith(UNCHANGED):
            return [], (key,) if probed.startswith(b"EN") else ()
        if step.repeats_append:
            return [(kind, 0, (key,), peek(key, with_value=False), step.command, 0)], ()
        effect = effect_of_probe(words, reply, probed, now_ms) or deletion(key)
        if name not in INCREMENTS:
            return [(CREATE if is_new else kind, 0, (key,), with_added_part(effect, words), b"", 0)], ()
        item = item_in(probed, now_ms // 1000)
        if is_new:
            return ([(CREATE, 0, (key,), with_increment(effect, words), b"", 0)], ()) if item else ([], (key,))
        return _increment(step, kind, effect, item), ()
    is_missing = reply.startswith(MISSES) or (reply.startswith(NOT_STORED) and not is_add)
    effect = effect_of_meta_get(words, reply, is_new) if name == b"mc:mg.led" else effect_of(words, reply)
    if not effect or name != b"mc:mg.led":
        return [(kind, 0, (key,), effect, b"", 0)] if effect else [], (key,) if is_missing else ()
    is_created = _has_flag(words_in(effect), b"N")
    return [(kind, 0, (key,), effect, HIT, 0)], (key,) if is_created else ()


def _increment(step: Step, kind: int, effect: bytes, item: Item | None) -> list[Write]:
    """Return the writes of an incr, decr or ma on an existing item. `item` is what the command has left.

    A merge repeats the increment, so that must never create an item. It sets no deadline either, because memcached
    ignores the T of an ma while another client reads the item.
    """
    key = step.words[1]
    flags = {flag[:1]: flag[1:] for flag in flags_in(step.words)}
    if b"C" in flags or (b"T" in flags and item is None):
        return [(kind, 0, (key,), effect, b"", 0)]
    writes: list[Write] = [(kind, 0, (key,), effect, _repeatable(step.words), 0)]
    if item and b"T" in flags:
        touch = request(b"mc:mg.led", key, line_of(b"mg", key, b"T%d" % item.expiry))
        writes.append((kind, 0, (key,), touch, HIT, 0))
    return writes


def _repeatable(words: Words) -> bytes:
    """Return an increment without the flags that create an item, set its deadline or shape the reply."""
    name, key, line = words
    if flags := {flag[:1]: flag[1:] for flag in flags_in(words)}:
        kept = [letter + value for letter, value in flags.items() if letter in b"DMb"]
        line = b" ".join((*line.split(b" ", 2)[:2], *kept)) + b"\r\n"
    return request(name, key, line)


def _touches(words: Words, reply: bytes) -> tuple[list[Write], Sequence[bytes]]:
    if reply.startswith((b"CLIENT_ERROR", b"ERROR")):
        return [], ()
    if words[0] == b"mc:touch":
        found, expiry = words[1:2] if reply.startswith(b"TOUCHED") else [], words[2].rsplit(b" ", 1)[1][:-2]
    else:
        found, expiry = _keys_found(reply), words[-1]
    writes: list[Write] = [
        (MODIFY, 0, (key,), request(b"mc:touch", key, b"touch %b %b\r\n" % (key, expiry)), HIT, 0) for key in found
    ]
    return writes, [key for key in keys_in(words) if key not in found]


def _keys_found(reply: bytes) -> list[bytes]:
    keys: dict[bytes, None] = {}
    at = 0
    while reply.startswith(b"VALUE ", at):
        end = reply.index(b"\n", at) + 1
        _, key, _, size, *_ = reply[at:end].split(b" ")
        keys[key], at = None, end + int(size) + 2
    return list(keys)
