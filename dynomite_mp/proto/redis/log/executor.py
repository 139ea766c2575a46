"""A leader's transaction with Redis: the requests of many clients, and what each of them has written.

    MULTI
      PTTL k          once for each key that a write builds on: the entry tells followers what to expect
      INCR k          a client's command, a script with its notes (script_notes), or the commands of a transaction
      ..
      SET record
    EXEC

The leader sees every write of its shard, so it keeps WATCH itself. A watch ends with the leader's term, and a
transaction whose watch is unknown answers null.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Final

from dynomite_mp.errors import Fate
from dynomite_mp.proto.log.datastore import Executed, Job, Work
from dynomite_mp.proto.log.entries import (
    CANCELLED,
    MODIFY,
    NEW_KEY,
    NO_DEADLINE,
    OVERWRITE,
    RELOAD,
    REPLAY,
    RESERVED,
    Write,
    pack,
)
from dynomite_mp.proto.redis import script_notes, script_rights, transactions
from dynomite_mp.proto.redis.commands import Command
from dynomite_mp.proto.redis.databases import named, unaddressed
from dynomite_mp.proto.redis.expiry import absolute
from dynomite_mp.proto.redis.framer import frame_keys
from dynomite_mp.proto.redis.log.per_write import EntryKeys, Run, about_each, are_plain, simple_writes, steps_of, survey
from dynomite_mp.proto.redis.log.transactions import EXEC, MULTI, Full, Rejected, Step, Transactions, force, trouble
from dynomite_mp.proto.redis.log.writes import Words, keys_of, row_of, writes_of
from dynomite_mp.proto.redis.refusals import BECAUSE, fate
from dynomite_mp.proto.redis.replies import OK_LINE, array_of, elements_of, error_line, is_error, no_array
from dynomite_mp.proto.redis.request_writer import request_of
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.proto.redis.transaction_commands import words_in

PAUSE_EVERY: Final = 4096  # commands
FLUSH: Final = request(b"FLUSHDB", b"ASYNC")
"""The request with which a node empties a database."""
KEY_BYTES_MOST: Final = 65536
WATCHES_MOST: Final = 65536
WATCH_MS: Final = 600_000  # the client's node may have gone without a word
SCRIPT_COMMAND: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n(?:eval|fcall)", re.IGNORECASE)
EXPIRY_MARGIN_MS: Final = 50  # a watched key that expires this soon may expire before the transaction runs


@dataclass(slots=True)
class Plan:
    """What the datastore is sent for one Work."""

    database: int
    commands: list[bytes]
    probed: Sequence[bytes] = ()
    """Keys whose state before the work is needed."""
    row: Command | None = None
    words: Words | None = None
    """Of a single command that is no script."""
    asked: Sequence[bytes] = ()
    """Of a script or transaction: its commands as the client gave them."""
    rules: Sequence[bytes] = ()
    """The rights of each of them; empty if none is restricted."""
    scripts: dict[int, bytes] | None = None
    """By their places among them: the texts of the scripts that are run with notes."""
    how: bytes = b""
    watch: bytes = b""
    writes: Sequence[Write] = ()
    refusal: bytes = b""
    run: Run | None = None
    refused: dict[int, bytes] | None = None
    """Of a run: the datastore's replies to those of its commands that it does not queue, by their places."""


@dataclass(slots=True)
class Watch:
    since_ms: int
    keys: set[bytes] = field(default_factory=set)
    databases: set[int] = field(default_factory=set)
    """Those in which a watched key exists. Only their flush changes a key."""
    times: int = 0
    deadline: float = float("inf")
    has_changed: bool = False


class RedisExecutor:
    """See proto.log.datastore.Executor."""

    def __init__(self, transactions: Transactions, owns: Callable[[bytes], bool], rights: script_rights.Rights) -> None:
        self._transactions = transactions
        self._owns = owns
        self._rights = rights
        self._watches: dict[bytes, Watch] = {}
        self._watchers: dict[bytes, list[Watch]] = {}  # by key

    # ---- before the transaction

    def prepare(self, command: bytes, protocol: int, now_ms: int) -> Work:
        database, bare = unaddressed(absolute(command, now_ms))
        words = words_in(bare)
        row = row_of(words)
        if row is None or row.access != "write":
            asked = request(b"TYPE", words[1]) if row and row.name == "dyno:await" else bare
            return Work(False, (), Plan(database, [asked]), len(bare), protocol)
        if RESERVED in bare and any(key.startswith(RESERVED) for key in frame_keys(command).keys):
            return Work(False, (), Plan(database, [], refusal=error_line("reserved_key")), len(bare))
        if row.name == "dyno:unit":
            return self._prepare_transaction(database, words, len(bare), protocol, now_ms)
        keys = keys_of(row, words, bare, database)
        if row.resp3_shape == "script":
            plan = Plan(database, [bare], keys, asked=[bare], how=transactions.SINGLE)
            _add_notes(plan, 0, words)
            return Work(True, keys, plan, len(bare), protocol, has_other_keys=True)
        is_overwrite = row.conflict == "overwrite" and (
            row.leader_if is None or len(words) == 3 or (len(words) == 5 and words[3] == b"PXAT")
        )
        plan = Plan(database, [bare], () if is_overwrite else keys, row, words)
        return Work(True, keys, plan, len(bare), protocol, is_overwrite)

    def prepare_run(self, commands: Sequence[bytes], protocol: int, now_ms: int) -> Work:
        run = Run(commands, now_ms)
        plan = Plan(0, [], run.probed, run=run)
        return Work(run.is_write, run.keys, plan, sum(map(len, commands)), protocol, overwritten=run.overwritten)

    def _prepare_transaction(self, database: int, words: Words, size_bytes: int, protocol: int, now_ms: int) -> Work:
        count = int(words[1])
        how, watch, *requests = words[2 + count :]
        keys = [named(database, key) for key in words[2 : 2 + count]] if database else words[2 : 2 + count]
        plan = Plan(database, [], keys, how=how, watch=watch)
        if how == transactions.READ:
            return Work(False, (), Plan(database, requests), size_bytes, protocol)
        if how == transactions.WATCH:
            plan.probed = [named(*key) for key in _watched(database, requests)]
            plan.commands = [request(b"PING")]
            return Work(False, (), plan, size_bytes)
        if how == transactions.UNWATCH:
            plan.probed = ()
            return Work(False, (), plan, size_bytes)
        work = self._prepare_commands(plan, requests, size_bytes, protocol)
        if watch and (found := self._watches.get(watch.partition(b":")[0])):
            work.watched = found.keys
        return work

    def _prepare_commands(self, plan: Plan, requests: Sequence[bytes], size_bytes: int, protocol: int) -> Work:
        plan.asked, has_scripts = requests, False
        if any(map(bytes.startswith, requests, repeat(script_rights.HEAD))):
            plan.rules, plan.asked = zip(*map(script_rights.opened, requests), strict=True)
        plan.commands = list(plan.asked)
        for at, asked in enumerate(plan.asked):
            if SCRIPT_COMMAND.match(asked):
                has_scripts = True
                _add_notes(plan, at, words_in(asked))
        if any(plan.rules):
            plan.commands = list(self._rights.around(plan.rules, plan.commands))
        has_other_keys = has_scripts or FLUSH in requests
        return Work(True, plan.probed, plan, size_bytes, protocol, has_other_keys=has_other_keys)

    def prepare_writes(self, writes: Sequence[Write]) -> Work:
        keys, probed, size_bytes = survey(writes)
        return Work(True, keys, Plan(0, [], probed, writes=writes), size_bytes, is_overwrite=not probed)

    # ---- the transaction

    def run(self, works: Sequence[Work], record: bytes | None, clock_ms: Callable[[], int]) -> Job[Executed]:
        started_ms = clock_ms()
        protocol = max([work.protocol for work in works], default=0)
        probed = list(dict.fromkeys(chain.from_iterable([work.plan.probed for work in works])))
        probes = about_each(b"PTTL", probed)
        groups = {at: steps for at, work in enumerate(works) if (steps := self._steps_of(work, started_ms))}
        while True:
            try:
                steps = [*probes, *chain.from_iterable(groups.values())]
                replies = yield from self._transactions.together(steps, record, protocol)
                break
            except Rejected as rejection:
                self._reject(works, groups, len(probes), rejection.replies)
            except Full:
                replies = yield from self._run_while_full(works, probes, groups, record, protocol)
                break
        entry = EntryKeys(started_ms, clock_ms())
        entry.note_probes(probed, replies)
        at = len(probes)
        for place, group in groups.items():
            work, plan, own = works[place], works[place].plan, replies[at : at + len(group)]
            at += len(group)
            if plan.run is not None:
                for index, refusal in sorted(plan.refused.items()) if plan.refused else ():
                    own.insert(index, refusal)
                work.reply = pack(own)
                work.writes = entry.checked(plan.run.writes(own, writes_of)) if work.is_write else ()
            elif plan.row is not None:
                work.reply = reply = own[0]
                if reply[0] != 45:  # an error changes nothing
                    work.writes = entry.checked(writes_of(plan.database, plan.row, plan.words, plan.commands[0], reply))
            elif plan.asked:
                calls = Calls(plan, own, work.protocol, entry)
                while not calls.note_some():
                    yield from self._transactions.pause()
                self._finish_commands(work, calls, entry)
            elif plan.writes:
                self._finish_writes(work, own, entry)
            elif plan.how == transactions.WATCH:
                self._begin_watch(work, entry)
            else:
                work.reply = own[0]
            if self._watchers and work.writes:
                self._note_writes(work.writes)
        return entry.executed

    def _steps_of(self, work: Work, now_ms: int) -> list[Step]:
        plan: Plan = work.plan
        if plan.run is not None:
            return plan.run.steps
        if (
            plan.watch
            and plan.how != transactions.WATCH
            and not (self._end_watch(plan.watch, now_ms) and work.is_write)
        ):
            work.reply = no_array(work.protocol or 2)
            return []
        if plan.writes:
            steps = steps_of(plan.writes)
            if len(steps) < len(plan.writes):
                work.writes = [write for write in plan.writes if write[0] == CANCELLED]
            return steps
        if not plan.commands:
            work.reply = plan.refusal or array_of([])
        return list(zip(repeat(plan.database), plan.commands))

    @staticmethod
    def _reject(works: Sequence[Work], groups: dict[int, list[Step]], at: int, refusals: dict[int, bytes]) -> None:
        """Takes out the work that the datastore does not queue, such as a command that it does not know."""
        if min(refusals) < at:
            raise trouble(refusals[min(refusals)])
        for place, group in list(groups.items()):
            work = works[place]
            if work.plan.run is not None:
                refused = work.plan.refused = work.plan.refused or {}
                left = [index for index in range(len(work.plan.run.steps)) if index not in refused]
                refused |= {index: refusals[one] for one, index in enumerate(left, at) if one in refusals}
                groups[place] = [step for one, step in enumerate(group, at) if one not in refusals]
            elif said := next((refusals[one] for one in range(at, at + len(group)) if one in refusals), None):
                work.reply = _aborted(said) if _is_transaction(work.plan) else said
                work.failed = work.keys
                del groups[place]
            at += len(group)

    def _run_while_full(
        self,
        works: Sequence[Work],
        probes: list[Step],
        groups: dict[int, list[Step]],
        record: bytes | None,
        protocol: int,
    ) -> Job[list[bytes]]:
        """Each work by itself, so that the datastore decides which it takes. The record comes first: after a crash it
        names the keys that may have been written."""
        if record:
            yield from self._transactions.forced((), record)
        steps = list(probes)
        for place, group in groups.items():
            if works[place].plan.writes:
                steps += [(database, force(command)) for database, command in group]
            elif _is_atomic(works[place].plan):
                steps += [(group[0][0], MULTI), *group, (group[0][0], EXEC)]
            else:
                steps += group
        said = yield from self._transactions.one_by_one(steps, protocol)
        replies, at = said[: len(probes)], len(probes)
        for place, group in list(groups.items()):
            work = works[place]
            if work.plan.writes or not _is_atomic(work.plan):
                own, at = said[at : at + len(group)], at + len(group)
                replies += [elements_of(one)[0] if work.plan.writes and not is_error(one) else one for one in own]
                continue
            own, at = said[at : at + len(group) + 2], at + len(group) + 2
            if is_error(own[-1]):
                work.reply = _aborted(next(filter(is_error, own)))
                del groups[place]
            else:
                replies += elements_of(own[-1])
        return replies

    # ---- after the transaction

    def _finish_commands(self, work: Work, calls: "Calls", entry: EntryKeys) -> None:
        plan: Plan = work.plan
        work.reply = array_of(calls.replies) if _is_transaction(plan) else calls.replies[0]
        work.messages, writes = calls.messages, calls.writes
        declared = set(plan.probed)
        work.strays = [key for write in writes for key in write[2] if not (key in declared or self._owns(key))]
        if work.strays:
            writes = _without_keys(writes, set(work.strays))
            if not is_error(work.reply):
                work.reply = error_line("stray_key", work.strays[0])
        work.writes = entry.checked(writes)

    @staticmethod
    def _finish_writes(work: Work, replies: list[bytes], entry: EntryKeys) -> None:
        if are_plain(work.plan.writes, replies):
            work.reply, work.writes = OK_LINE, entry.checked(work.plan.writes)
            return
        writes, failed = list(work.writes), list[bytes]()
        for write, reply in zip((write for write in work.plan.writes if write[3]), replies, strict=True):
            kind, database, keys, command, _, deadline = write
            if is_error(reply):
                failed += keys
            elif kind == OVERWRITE and b"ABSTTL" not in command[-10:]:
                writes.append(write)
            elif row := row_of(words := words_in(command)):
                made = writes_of(database, row, words, command, reply)
                if deadline == NEW_KEY:
                    made = [(*one[:5], one[5] or NEW_KEY) for one in made]
                writes += [(REPLAY, *one[1:]) for one in made] if kind == REPLAY else made
        # To the merge rules, an overwrite would be a deletion at the time of these writes.
        work.reply, work.failed, work.writes = OK_LINE, failed, entry.checked(writes, REPLAY)

    # ---- WATCH

    def _begin_watch(self, work: Work, entry: EntryKeys) -> None:
        number = work.plan.watch.partition(b":")[0]
        if number not in self._watches and len(self._watches) >= WATCHES_MOST:
            self._end_watch(next(iter(self._watches)), 0)
        watch = self._watches.setdefault(number, Watch(entry.started_ms))
        watch.times += 1
        for key in set(work.plan.probed) - watch.keys:
            watch.keys.add(key)
            self._watchers.setdefault(key, []).append(watch)
            if entry.before.get(key, NO_DEADLINE) >= NO_DEADLINE:
                watch.databases.add(unaddressed(request(b"PTTL", key))[0])
            if key in entry.executed.keys:  # written earlier in this transaction, so its deadline is not known
                watch.has_changed = True
            elif (left_ms := entry.before.get(key, NO_DEADLINE)) >= 0:
                watch.deadline = min(watch.deadline, entry.started_ms + left_ms)
        work.reply = OK_LINE

    def _end_watch(self, name: bytes, now_ms: int) -> bool:
        """Whether the watch was kept here from its start, and none of its keys has changed."""
        number, _, times = name.partition(b":")
        watch = self._watches.pop(number, None)
        if watch is None:
            return False
        for key in watch.keys:
            self._watchers[key] = [other for other in self._watchers[key] if other is not watch]
            if not self._watchers[key]:
                del self._watchers[key]
        return b"%d" % watch.times == times and not watch.has_changed and watch.deadline > now_ms + EXPIRY_MARGIN_MS

    def _note_writes(self, writes: Sequence[Write]) -> None:
        for write in writes:
            if write[3] == FLUSH:
                for watch in self._watches.values():
                    watch.has_changed |= write[1] in watch.databases
                continue
            for key in write[2] or list(self._watchers):  # a write without keys may change any
                for watch in self._watchers.get(key, ()):
                    watch.has_changed = True

    def forget_old(self, now_ms: int) -> None:
        while self._watches and next(iter(self._watches.values())).since_ms < now_ms - WATCH_MS:
            self._end_watch(next(iter(self._watches)), now_ms)


class Calls:
    """The replies, writes and messages of the commands of one transaction or script."""

    __slots__ = ("_entry", "_noted", "_plan", "_protocol", "database", "messages", "replies", "writes")

    def __init__(self, plan: Plan, replies: list[bytes], protocol: int, entry: EntryKeys) -> None:
        if any(plan.rules):
            replies = elements_of(script_rights.without_extras(plan.rules, array_of(replies)))
        self.database, self.replies = plan.database, replies
        self.writes: list[Write] = []
        self.messages: list[Sequence[bytes]] = []
        self._plan, self._protocol, self._entry, self._noted = plan, protocol, entry, 0

    def note_some(self) -> bool:
        """Returns whether all commands are noted. A large transaction takes several calls."""
        plan, replies, first = self._plan, self.replies, self._noted
        self._noted = min(first + PAUSE_EVERY, len(plan.asked))
        for at in range(first, self._noted):
            if plan.scripts and at in plan.scripts:
                replies[at] = self._note_script(plan.scripts[at], replies[at])
            elif (found := simple_writes(self.database, plan.asked[at], replies[at], self._entry.started_ms)) is None:
                self._note(words_in(plan.asked[at]), replies[at], plan.probed, plan.rules[at] if plan.rules else b"")
            else:
                self.writes += found
        return self._noted == len(plan.asked)

    def _note_script(self, text: bytes, reply: bytes) -> bytes:
        """Returns the reply that the script would have had without its notes."""
        selected = self.database
        calls, reply = script_notes.calls_and_reply(text, reply, self._protocol)
        for words, said in calls:
            if words[0] == script_notes.PROBE:
                self._entry.before.setdefault(named(self.database, words[1]), int(said[1:]))
            elif (found := simple_writes(self.database, request_of(words), said, self._entry.started_ms)) is None:
                self._note(words, said, ())
            else:
                self.writes += found
        self.database = selected
        return reply

    def _note(self, words: Words, reply: bytes, declared: Sequence[bytes], rules: bytes = b"") -> None:
        row = row_of(words)
        if row is None or (row.resp3_shape == "script" and row.access == "write"):
            # Its effect is unknown: followers run it too, and then reload the keys that were declared.
            if row is not None or not is_error(reply):
                command = script_rights.closed(rules, request(*words)) if rules else request(*words)
                self.writes.append((MODIFY, self.database, (), command, b"", 0))
                self.writes.append((RELOAD, self.database, tuple(declared), b"", b"", 0))
        elif is_error(reply):
            return
        elif row.name in transactions.MESSAGES:
            self.messages.append(words)
        elif row.name == "select":
            self.database = int(words[1])
        elif row.access == "write":
            asked = request(*words)
            try:
                command = absolute(asked, self._entry.started_ms)
            except ValueError:  # a script has made a value that is larger than max_value_bytes
                keys = keys_of(row, words, request(*(word[:KEY_BYTES_MOST] for word in words)), self.database)
                self.writes.append((RELOAD, self.database, keys, b"", b"", 0))
                return
            if command is not asked:
                words = words_in(command)
            self.writes += writes_of(self.database, row_of(words) or row, words, command, reply)


def _add_notes(plan: Plan, at: int, words: Words) -> None:
    """Replace a script by one that records its calls, if that is possible."""
    if words[0].lower() == b"eval" and script_notes.noting(words[1]):
        plan.scripts = plan.scripts or {}
        plan.scripts[at] = words[1]
        plan.commands[at] = request_of(script_notes.probing(words, is_wary=bool(plan.rules and plan.rules[at])))


def _without_keys(writes: Sequence[Write], keys: set[bytes]) -> list[Write]:
    """A write of one of these keys is left out, and followers reload its other keys."""
    kept: list[Write] = []
    for write in writes:
        if keys.isdisjoint(write[2]):
            kept.append(write)
        elif own := tuple(key for key in write[2] if key not in keys):
            kept.append((RELOAD, write[1], own, b"", b"", 0))
    return kept


def _is_transaction(plan: Plan) -> bool:
    return plan.how in (transactions.PLAIN, transactions.TOGETHER)


def _is_atomic(plan: Plan) -> bool:
    return _is_transaction(plan) or len(plan.commands) > 1


def _aborted(refusal: bytes) -> bytes:
    return transactions.aborted(refusal) if fate(refusal) & Fate.UNDONE else BECAUSE + refusal[1:]


def _watched(database: int, requests: Sequence[bytes]) -> list[tuple[int, bytes]]:
    found = []
    for name, *arguments in map(words_in, requests):
        if name.lower() == b"select":
            database = int(arguments[0])
        else:
            found += [(database, key) for key in arguments]
    return found
