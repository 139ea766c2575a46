"""A leader's transaction with Redis: the requests of many clients, and what each of them has written.

    MULTI
      PTTL k          once for each key that a write builds on: the entry tells followers what to expect
      INCR k          a client's command, a script with its notes (script_probes), or the commands of a transaction
      ..
      SET record      with scripts it also comes first (script_journal)
    EXEC
    DUMP k            only if the effect of a write is unknown (unknown_effects)
    HPEXPIRETIME k    only if hash fields can expire (field_deadlines)

The datastore hashes the text of every EVAL. So a script is sent as text once in each transaction, and then by its name.
"""

import re

cimport cython
from libc.string cimport memcmp, strncasecmp

from dynomite_mp.datastore.redis.calls cimport Calls
from dynomite_mp.datastore.redis.expectations cimport EntryKeys
from dynomite_mp.datastore.redis.per_write cimport KIND_MODIFY, KIND_OVERWRITE, name_in, with_attempt
from dynomite_mp.datastore.redis.plans cimport NO_STEPS, Plan, Script, new_plan, plans_for, wrap_scripts
from dynomite_mp.datastore.redis.steps cimport Steps, about_each, as_steps, steps_of
from dynomite_mp.datastore.work cimport Work
from dynomite_mp.protocol.log.packing cimport pack
from dynomite_mp.protocol.log.slices cimport (
    Keys, Slice, Strings, Writes, WriteView, as_strings, as_writes, bytes_of, next_write, slice_of, tuple_of
)

from dynomite_mp.errors import Fate
from dynomite_mp.protocol.log.entries import (
    CANCELLED, COMMAND, CREATE, DATABASE, DEADLINE, EMPTIED, EXPECT, KEYS, KIND, MODIFY, NEW_KEY, OVERWRITE, RELOAD,
    REPLAY,
)
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.datastore.redis.clock_checks import OUTLASTS, has_found_key, has_passed, with_passed_fields
from dynomite_mp.datastore.redis.dump_trials import DumpTrials
from dynomite_mp.datastore.redis.late_deadlines import SLOW_MS, corrected_deadlines
from dynomite_mp.datastore.redis.field_deadlines import FieldDeadlines
from dynomite_mp.datastore.redis.merged_fields import has_found_expired
from dynomite_mp.datastore.redis.script_journal import LENGTH_BYTES, UNFINISHED_MARK
from dynomite_mp.datastore.redis.unknown_effects import derived_from, unknown_if_local, with_values, written_by
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.function_scripts import functions_in
from dynomite_mp.protocol.redis.refusals import BECAUSE, fate
from dynomite_mp.protocol.redis.replies import OK_LINE, array_of, elements_of, error_line, no_array
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.script_probes import JOURNAL_MARK
from dynomite_mp.protocol.redis.stream_ids import numbered
from dynomite_mp.protocol.redis.transaction_commands import words_in

# The other side of a merge has made these stream commands needless. A whole value would delete that side's entries.
cdef tuple NO_EFFECT = (b"-BUSYGROUP", b"-NOGROUP", b"-ERR The ID specified in XSETID", b"-ERR The entries_added")

cdef enum:
    NAMED_SCRIPTS_MOST = 100        # in one transaction; Redis 7.4 keeps the last 500 that it has got by EVAL
    UNLOGGED_READS_MOST = 4096      # a follower touches no more keys at once

cdef object SET_MOVE = re.compile(rb"\*4\r\n\$5\r\nsmove", re.IGNORECASE).match
cdef object REMOVES_RECORD = re.compile(rb"flushall|flushdb|swapdb|dyno:forget", re.IGNORECASE)


@cython.final
cdef class RedisExecutor:
    """See datastore.interface.Executor. It gets a writes.Effects, Datastore.values and Applier.write."""

    cdef object connection, owns, rights, watches, effects, position, values, write, field_deadlines, trials
    cdef dict functions             # the datastore's, when they were last listed
    cdef dict watched               # Watches.by_key
    cdef readonly dict attempts
    cdef dict unlogged_reads        # an ordered set
    cdef list found_keys            # the checks that have found their keys; see clock_checks
    cdef long first_sequence        # see stream_ids; 0 once the datastore has refused its script
    cdef bint uses_names            # False once the datastore has refused EVALSHA

    def __init__(self, connection, owns, rights, watches, effects, position, values, write):
        self.connection, self.owns, self.rights, self.watches, self.effects = connection, owns, rights, watches, effects
        self.position, self.values, self.functions, self.uses_names = position, values, {}, True
        self.field_deadlines, self.trials = FieldDeadlines(connection), DumpTrials(connection)
        self.watched, self.write, self.unlogged_reads = watches.by_key, write, {}
        self.first_sequence, self.found_keys = position.first_sequence, []

    def take_unlogged_reads(self):
        keys, self.unlogged_reads = list(self.unlogged_reads), {}
        return keys

    def forget_old(self, now_ms):
        self.watches.forget_old(now_ms)
        self.field_deadlines.forget_old()
        self.functions = {}

    # ---- before the transaction

    def prepare(self, bytes command, int protocol, now_ms):
        cdef Slice whole = slice_of(command)
        cdef Plan plan = plans_for(&whole, 1, protocol, now_ms)[0]
        cdef Work work = Work(plan.is_write, plan.keys, plan, len(command), plan.protocol, plan.is_overwrite)
        work.has_other_keys = plan.has_other_keys
        if plan.watch and plan.is_write:
            work.watched = self.watches.keys_of(plan.watch)
        return work

    def prepare_run(self, commands, int protocol, now_ms):
        cdef Strings given = as_strings(commands), keys = Strings.__new__(Strings)
        cdef Strings overwritten = Strings.__new__(Strings)
        cdef list plans = plans_for(given.slices, given.used, protocol, now_ms)
        cdef Work work = Work(False, keys, plans, given.size_bytes, protocol)
        cdef Plan plan = plans[0] if len(plans) == 1 else None
        if plan is not None and plan.run is not None:
            work.is_write, work.keys, work.overwritten = plan.is_write, plan.keys, plan.run.overwritten
            return work
        for plan in plans:
            work.is_write |= plan.is_write
            work.has_other_keys |= plan.has_other_keys
            keys.extend(plan.keys)
            if plan.run is not None or plan.is_overwrite:
                overwritten.extend(plan.keys if plan.run is None else plan.run.overwritten)
        work.overwritten = overwritten
        return work

    def accepts(self, values):
        return self.trials.accepts(values)

    def prepare_writes(self, writes):
        cdef Plan plan = new_plan(0, [])
        cdef Writes given = as_writes(writes)
        cdef WriteView write
        cdef Py_ssize_t at = 0, size_bytes = 0
        plan.keys, plan.probed = Strings.__new__(Strings), Strings.__new__(Strings)
        while next_write(given, &at, &write):
            plan.keys.push_range(given, at - write.key_count, at)
            if write.kind != KIND_OVERWRITE:
                plan.probed.push_range(given, at - write.key_count, at)
            size_bytes += write.command.n
        plan.given, plan.is_write = given if given.count else None, True
        return Work(True, plan.keys, plan, size_bytes, 0, not plan.probed.used)

    # ---- the transaction

    def run(self, works, record, clock_ms):
        cdef list plans = plans_of(works)
        cdef Strings replies, own
        cdef Plan plan
        cdef Work work
        cdef Calls calls
        cdef EntryKeys entry = EntryKeys.__new__(EntryKeys)
        cdef Py_ssize_t at
        if self.calls_unknown_function(plans):
            listed, = yield from self.connection.one_by_one([(0, request_of([b"FUNCTION", b"LIST", b"WITHCODE"]))], 2)
            self.functions = {} if listed[0] == c'-' else functions_in(listed)
        if self.watched:
            yield from self._check_watches(plans)
        entry.started_ms = self.effects.now_ms = started_ms = clock_ms()
        for plan in plans:
            entry.probe(plan.probed)
            self.make_steps(plan, started_ms)
        replies = yield from self._execute(plans, about_each(b"PTTL", entry.before), record, protocol_of(works))
        entry.ended_ms, at = clock_ms(), entry.before.used
        entry.note_probes(replies)
        for plan in plans:
            if not plan.steps.used:
                continue
            own, at = replies.part(at, at + plan.steps.used), at + plan.steps.used
            if plan.asked:
                calls = Calls(plan, own, entry, self.effects)
                while not calls.note_some():
                    yield from self.connection.pause()
                self.finish_calls(plan, calls, entry)
            else:
                self.finish(plan, own, entry)
            if plan.writes.has_keyless:
                self.connection.note_flushes(plan.writes)
            if self.watched and plan.writes.count:
                self.watches.note_writes(plan.writes)
        if self.effects.streams.generations:
            entry.has_unknown |= self.effects.streams.check_duplicates(
                entry.executed.keys, [plan.writes for plan in plans], entry.ended_ms)
        if entry.ended_ms - started_ms > SLOW_MS:
            yield from self._correct_deadlines(plans, entry.ended_ms - started_ms)
        if entry.has_unknown:
            yield from self._add_values(plans, clock_ms())
        if hash_writes := hash_writes_of(plans, self.field_deadlines):
            operations = [plan.writes for plan in plans]
            checks = yield from self.field_deadlines.checks(hash_writes, operations, entry.executed.present.items())
            [plan.writes for plan in plans if plan.writes.count].pop().extend(checks)
            self.effects.note_increments(hash_writes)
        if self.found_keys:
            yield from self._check_found_keys(entry)
        if shrunk := shrunk_with_deadlines(plans, entry):
            yield from self._note_emptied(shrunk, clock_ms)
        if self.effects.mislogged:
            yield from self._store_again(plans, record, clock_ms())
        if self.watched:
            yield from self._note_watched_sizes(plans)
        self.note_unlogged_reads(plans, entry)
        for work in works:
            take_results(work)
        self.attempts = attempts_by_work(works)
        return entry.executed

    cdef int note_unlogged_reads(self, list plans, EntryKeys entry) except -1:
        cdef Plan plan
        cdef Slice* probe
        cdef Py_ssize_t at
        if not self.connection.evicts:
            return 0
        cdef list keys = []
        for at in range(entry.before.used):
            probe = &entry.before.slices[at]        # its number is the reply of PTTL
            if probe.number >= -1 and entry.executed.keys.find(probe.p, probe.n) < 0:
                keys.append(bytes_of(probe))
        for plan in plans:
            if plan.request and not (plan.is_write or plan.how):
                words = words_in(unaddressed(plan.request)[1])
                if plan.commands and words[0] == b"DYNO:UNIT":      # a READ, such as a GET after WATCH
                    keys += [named(plan.database, key) for key in words[2:2 + int(words[1])]]
        for key in keys[:UNLOGGED_READS_MOST - len(self.unlogged_reads)]:
            self.unlogged_reads[key] = None
        return 0

    def _note_emptied(self, dict shrunk, clock_ms):
        """A merge could not tell otherwise whether these keys have expired later."""
        cdef Plan plan
        replies = yield from self.connection.one_by_one(about_each(b"EXISTS", list(shrunk)), 2)
        for (key, (plan, database, deadline)), reply in zip(shrunk.items(), replies):
            if reply == b":0\r\n" and deadline > clock_ms():
                plan.writes.extend([(CANCELLED, database, (key,), b"", EMPTIED, 0)])

    def _check_found_keys(self, EntryKeys entry):
        checks, self.found_keys = self.found_keys, []
        if self.field_deadlines.may_be_in_use:
            emptied = yield from with_passed_fields(self.connection, checks)
            entry.executed.outdated = [*entry.executed.outdated, *emptied]

    def _note_watched_sizes(self, list plans):
        cdef Plan plan
        for plan in plans:
            if plan.watch and plan.how == transactions.WATCH:
                yield from self.watches.note_sizes(plan.watch, plan.watched, self.field_deadlines)

    def _check_watches(self, list plans):
        cdef Plan plan
        for plan in plans:
            if plan.watch and plan.how != transactions.WATCH:
                yield from self.watches.check_sizes(plan.watch, self.field_deadlines)
            for command in plan.commands or ():
                if SET_MOVE(command):
                    yield from self.watches.before_move(plan.database, words_in(command), self.connection)

    def _correct_deadlines(self, list plans, took_ms):
        cdef Plan plan
        logged = [write for plan in plans if plan.asked for write in plan.writes.listed()]
        if corrected := (yield from corrected_deadlines(self.connection, logged, took_ms)):
            [plan.writes for plan in plans if plan.asked and plan.writes.count].pop().extend(corrected)

    def _add_values(self, list plans, now_ms):
        cdef Plan plan
        operations, are_merged = [plan.writes.listed() for plan in plans], [plan.given is not None for plan in plans]
        self.effects.mislogged |= derived_from(self.effects.mislogged, operations)
        for plan, writes in zip(plans, (yield from with_values(operations, are_merged, self.values, now_ms))):
            earlier, plan.writes = plan.writes, as_writes(writes)
            move_attempts(plan, earlier, plan.writes)

    def _store_again(self, list plans, record, now_ms):
        """Write the values of the keys that may be mislogged, here and at the followers."""
        cdef Plan plan
        keys, self.effects.mislogged = sorted(filter(self.owns, self.effects.mislogged)), set()
        written = [plan.writes for plan in plans if plan.writes.count]
        if keys and written:
            values = yield from self.values(keys, False, now_ms)
            yield from self.write([(one[DATABASE], one[COMMAND]) for one in values], record)
            written.pop().extend([(REPLAY, *one[1:]) for one in values])

    cdef bint calls_unknown_function(self, list plans) except -1:
        """Coordinators turn a function that writes into a script, unless they do not know it yet. So only the listing
        of one with the flag no-writes is used again, which the datastore enforces."""
        cdef Plan plan
        cdef Script script
        for plan in plans:
            if plan.scripts is None:
                continue
            for script in plan.scripts.values():
                if len(script.words[0]) == 5 and script.words[0].lower() == b"fcall":
                    function = self.functions.get(script.words[1].lower())
                    if function is None or b"no-writes" not in function.flags:
                        return True
        return False

    cdef int make_steps(self, Plan plan, now_ms) except -1:
        if plan.run is not None:
            plan.steps = plan.run.steps
        elif plan.watch and plan.how != transactions.WATCH and not (
                self.watches.end(plan.watch, now_ms) and plan.is_write):
            plan.reply = no_array(plan.protocol or 2)
        elif plan.watched:
            plan.steps = about_each(b"PTTL", plan.watched)
        elif plan.given is not None:
            plan.steps = steps_of(plan.given)
            if plan.given.has_commandless:
                plan.writes = as_writes([write for write in plan.given if write[KIND] == CANCELLED])
        elif plan.commands:
            if plan.scripts is not None:
                wrap_scripts(plan, self.position, self.functions)
            plan.steps = Steps.__new__(Steps)
            for command in self.rights.around(plan.rules, plan.commands) if plan.rules else plan.commands:
                plan.steps.push(slice_of(command), plan.database)
        else:
            plan.reply = plan.reply or array_of([])
        return 0

    def _execute(self, list plans, Steps probes, record, protocol):
        """Returns a reply for each probe, and for each step that the plans have afterwards."""
        cdef Steps steps
        cdef Strings replies
        cdef dict firsts, places
        cdef Plan plan
        cdef bint is_journalled = record and can_journal(plans) and self.connection.may_journal
        while True:
            steps, firsts, places = Steps.__new__(Steps), {}, {} if self.uses_names else None
            if is_journalled:
                stored = JOURNAL_MARK + len(record).to_bytes(LENGTH_BYTES, "big") + record
                storing = request_of((b"SET", self.position.key, stored))
                steps.push(slice_of(storing), 0)
            steps.push_range(probes, 0, probes.used)
            for plan in plans:
                add_steps(steps, plan, places, firsts)
            scripted = additions_in(plans, is_journalled + probes.used) if self.first_sequence else None
            if scripted:
                steps = as_steps([(database, numbered(command, self.first_sequence) if at in scripted else command)
                                  for at, (database, command) in enumerate(steps)])
            replies, refusals = yield from self.connection.attempt(steps, record, protocol, is_journalled)
            if replies is not None:
                replies = with_first_errors(replies, firsts) if firsts else replies
                if is_journalled and replies.string(0).startswith(b"-"):
                    raise self.connection.trouble(replies.string(0))
                return replies.part(1, replies.used) if is_journalled else replies
            if not refusals:
                return as_strings((yield from self._execute_while_full(plans, probes.listed(), record, protocol)))
            if min(refusals) < is_journalled + probes.used:
                raise self.connection.trouble(refusals[min(refusals)])
            if scripted and not scripted.isdisjoint(refusals):
                self.first_sequence = 0
            elif firsts.keys().isdisjoint(refusals):
                take_out_refused(plans, is_journalled + probes.used, refusals)
            else:
                self.uses_names = False

    def _execute_while_full(self, list plans, list probes, record, protocol):
        """Each plan by itself, so that the datastore decides which it takes. An unfinished record comes first: after a
        crash it names the keys that may have been written."""
        cdef Plan plan
        cdef list steps = list(probes), said, replies, own
        cdef Py_ssize_t at = len(probes), count
        if record:
            yield from self.connection.forced((), UNFINISHED_MARK + record)
        for plan in plans:
            whole = Steps()
            add_steps(whole, plan, None, None)
            if plan.given is not None:
                steps += [(database, self.connection.force(command)) for database, command in whole]
            elif is_atomic(plan):
                steps += [(plan.database, request_of([b"MULTI"])), *whole, (plan.database, request_of([b"EXEC"]))]
            else:
                steps += whole
        if not record:
            said = yield from self.connection.one_by_one(steps, protocol)
        else:
            said = yield from self.connection.write_one_by_one(steps, protocol)
            yield from self.connection.forced((), record, may_flush(plans, said))
        replies = said[:at]
        for plan in plans:
            count = len(plan.steps) + 2 * is_atomic(plan)
            own, at = said[at:at + count], at + count
            if not is_atomic(plan):
                replies += [elements_of(one)[0] if plan.given and one[0] != c'-' else one for one in own]
            elif own[count - 1][0] == c'-':
                plan.reply, plan.steps = aborted_by([one for one in own if one[0] == c'-'][0]), NO_STEPS
            else:
                replies += elements_of(own[count - 1])
        return replies

    # ---- after the transaction

    cdef int finish(self, Plan plan, Strings replies, EntryKeys entry) except -1:
        if plan.run is not None:
            plan.reply = replies = with_refused(replies, plan.refused) if plan.refused else replies
            made = plan.run.writes(replies, self.effects)
            plan.attempts = plan.run.attempts
            set_checked(plan, made, entry)
        elif plan.given is not None:
            self.finish_given(plan, replies, entry)
        elif plan.how == transactions.EVICTED:
            self.watches.note_writes(entry.note_missing(plan.keys))
            plan.reply = OK_LINE
        elif plan.how == transactions.WATCH:
            self.watches.begin(plan.watch, plan.watched, replies, entry.started_ms)
            plan.reply = OK_LINE
        elif replies.used > 1:                      # the commands of a READ
            plan.reply = array_of(replies.listed())
        else:
            plan.reply = reply = replies.string(0)
            if plan.row is not None:
                if reply[0] == c'-':
                    made = self.effects.of_error(plan.database, plan.commands[0], reply)
                else:
                    made = self.effects.writes_of(plan.database, plan.row, plan.words, plan.commands[0], reply)
                plan.attempts = with_attempt(None, 0, plan.database, slice_of(plan.commands[0]), slice_of(reply))
                set_checked(plan, as_writes(made), entry)
        return 0

    cdef int finish_calls(self, Plan plan, Calls calls, EntryKeys entry) except -1:
        cdef Writes writes = calls.writes
        cdef list strays = []
        cdef bint has_local = False
        cdef Keys declared = Keys.__new__(Keys)
        cdef WriteView write
        cdef Py_ssize_t at = 0, index
        for index in range(plan.probed.used):
            declared.put(plan.probed.slices[index], 0, False)
        if plan.is_transaction():
            plan.reply = b"*%d\r\n%b" % (calls.replies.used, b"".join(calls.replies.listed()))
        else:
            plan.reply = calls.replies.string(0)
        while next_write(writes, &at, &write):
            for index in range(write.key_count):
                if declared.find(write.keys[index].p, write.keys[index].n) < 0 and not self.owns(
                        key := bytes_of(&write.keys[index])):
                    strays.append(key)
                elif write.key_count > 1 and write.kind != KIND_OVERWRITE:
                    has_local = has_local or not self.owns(bytes_of(&write.keys[index]))
        if has_local:
            writes = as_writes(unknown_if_local(writes.listed(), self.owns))
        if strays:
            writes = as_writes(without_keys(writes.listed(), set(strays)))
            move_attempts(plan, calls.writes, writes)
            if plan.reply[0] != c'-':
                plan.reply = error_line("stray_key", strays[0])
        if plan.watch and plan.asked[0] == transactions.MOVED_AWAY:
            writes = as_writes([(MODIFY, *one[1:]) for one in writes.listed()])
        plan.messages, plan.strays = calls.messages, strays
        set_checked(plan, writes, entry)
        return 0

    cdef int finish_given(self, Plan plan, Strings replies, EntryKeys entry) except -1:
        cdef list writes = plan.writes.listed(), failed = [], doubtful = [], unchanged = []
        cdef list outdated = [], uncreated = []
        cdef bytes command, reply
        plan.reply = OK_LINE
        if are_plain(plan.given, replies):
            plan.writes = entry.checked(plan.given, KIND_OVERWRITE)
            return 0
        checked = {one[KEYS] for one in plan.given if one[KIND] == EXPECT and one[COMMAND]}
        for write, reply in zip([one for one in plan.given if one[COMMAND]], replies, strict=True):
            kind, database, keys, command, expected, deadline = write
            if kind == EXPECT and expected.startswith(OUTLASTS):
                if has_passed(write, reply):
                    outdated += keys
                elif has_found_key(write, reply):
                    self.found_keys.append(write)
                continue
            if checked and keys in checked and has_found_expired(write, reply):
                doubtful += keys
            if kind == EXPECT and reply[0] == c'-':     # no field deadlines here; the hash's writes report other errors
                continue
            if reply[0] == c'*' and misses_field(command, expected, reply):
                failed += keys
                doubtful += keys
            if reply[0] == c'-':
                failed += () if reply.startswith(NO_EFFECT) else keys
            elif kind == OVERWRITE and not command.endswith(b"ABSTTL\r\n"):
                writes.append(write)
            else:
                effects = list(self.effects.of_command(database, command, reply))
                if kind == MODIFY and not effects:
                    unchanged += keys
                elif kind == CREATE and not effects:
                    uncreated += keys
                for made in effects:
                    if deadline == NEW_KEY and not made[DEADLINE]:
                        made = (*made[:5], NEW_KEY)
                    writes.append((REPLAY, *made[1:]) if kind == REPLAY else made)
        if doubtful:
            entry.executed.doubtful = [*entry.executed.doubtful, *doubtful]
        if outdated:
            entry.executed.outdated = [*entry.executed.outdated, *outdated]
        if uncreated:
            entry.executed.uncreated = [*entry.executed.uncreated, *uncreated]
        # To the merge rules, an overwrite would be a deletion at the time of these writes.
        plan.failed, plan.writes = failed, entry.checked(as_writes(writes), REPLAY)
        if unchanged:       # the key of a renewal may have expired since the merge rules looked at the clock
            entry.note_missing(as_strings(unchanged))
        return 0


cdef bint misses_field(bytes command, bytes expected, bytes reply) except -1:
    """Whether a change of a field's deadline has come after the field had expired here."""
    cdef Slice whole = slice_of(command), name = name_in(&whole)
    return (is_named(name, b"hpexpireat") or is_named(name, b"hexpireat") or is_named(name, b"hpersist")) and (
        reply.count(b":-2\r") > expected.count(b":-2\r"))


cdef bint are_plain(Writes writes, Strings replies) noexcept:
    """Whether all are overwrites that have succeeded, and are their own effect."""
    cdef WriteView write
    cdef Py_ssize_t at = 0
    while next_write(writes, &at, &write):
        if write.kind != KIND_OVERWRITE or write.command.n < 8 or not memcmp(
                write.command.p + write.command.n - 8, b"ABSTTL\r\n", 8):
            return False
    for at in range(replies.used):
        if replies.slices[at].n != 5 or memcmp(replies.slices[at].p, b"+OK", 3):
            return False
    return replies.used == writes.count


cdef Strings with_refused(replies, dict refused):
    """Put in the refusals of the commands of a run that the datastore has not queued."""
    cdef list found = list(replies)
    for at, refusal in sorted(refused.items()):
        found.insert(at, refusal)
    return as_strings(found)


cdef Strings with_first_errors(Strings replies, dict firsts):
    """A script that does not compile has no name. Its later calls get the error of the first."""
    cdef Strings found = Strings.__new__(Strings)
    cdef Py_ssize_t at, source
    for at in range(replies.used):
        source = at
        if replies.slices[at].p[0] == c'-' and at in firsts and replies.string(at).startswith(b"-NOSCRIPT"):
            source = firsts[at] if replies.string(firsts[at]).startswith(b"-") else at
        found.push(replies.slices[source], 0)
    return found


cdef int protocol_of(works) except -1:
    cdef int protocol = 0
    cdef Work work
    for work in works:
        protocol = max(protocol, work.protocol)
    return protocol


cdef list plans_of(works):
    """A Work has one plan, or a list of them if its request has joined several commands."""
    cdef list plans = []
    cdef Work work
    for work in works:
        if type(work.plan) is list:
            plans += work.plan
        else:
            plans.append(work.plan)
    return plans


cdef list hash_writes_of(list plans, field_deadlines):
    """Return at least the writes that FieldDeadlines.checks must see."""
    cdef list found = []
    cdef Plan plan
    cdef WriteView write
    cdef Slice name
    cdef Py_ssize_t at
    cdef bint wants_all = False
    for plan in plans:
        at = 0
        while next_write(plan.writes, &at, &write):
            name = name_in(write.command)
            if is_named(name, b"restore") or (name.n and name.p[0] | 0x20 == c'h'):
                wants_all = wants_all or field_deadlines.may_be_in_use or not (
                    is_named(name, b"hset") or is_named(name, b"hmset") or is_named(name, b"hincrby")
                    or is_named(name, b"hdel"))
                if wants_all:
                    found.append(tuple_of(&write))
            elif write.kind == KIND_MODIFY and is_named(name, b"set") and field_deadlines.may_be_in_use:
                found.append(tuple_of(&write))
    return found


cdef dict shrunk_with_deadlines(list plans, EntryKeys entry):
    """Return the keys with deadlines whose last write removes elements: its plan, the database and the deadline."""
    cdef dict found = {}
    cdef Keys dated = Keys.__new__(Keys)
    cdef Plan plan
    cdef WriteView write
    cdef Py_ssize_t at, place
    for plan in plans:
        at = 0
        while plan.given is None and next_write(plan.writes, &at, &write):
            if write.key_count != 1 or write.kind != KIND_MODIFY:
                continue
            if write.deadline > 0:
                place = dated.put(write.keys[0], 0, False)
                dated.slices[place].number = write.deadline
            if not removes_elements(name_in(write.command)):
                if found:
                    found.pop(bytes_of(&write.keys[0]), None)
                continue
            place = dated.find(write.keys[0].p, write.keys[0].n)
            if place >= 0:
                found[bytes_of(&write.keys[0])] = plan, write.database, dated.slices[place].number
                continue
            place = entry.before.find(write.keys[0].p, write.keys[0].n)
            if place >= 0 and entry.before.slices[place].number > 0:
                left_ms = <object>entry.before.slices[place].number
                found[bytes_of(&write.keys[0])] = plan, write.database, entry.started_ms + left_ms
    return found


cdef inline bint removes_elements(Slice name) noexcept:
    """Of the name of an effect. A stream stays when it is empty."""
    return name.n > 3 and (strncasecmp(name.p + 1, "pop", 3) == 0 or strncasecmp(name.p + 1, "rem", 3) == 0
                           or is_named(name, b"hdel") or is_named(name, b"ltrim"))


cdef inline bint is_named(Slice name, bytes wanted) noexcept:
    return name.n == <size_t>len(wanted) and strncasecmp(name.p, wanted, name.n) == 0


cdef set additions_in(list plans, Py_ssize_t first):
    """The places of the XADDs among the steps. A restricted user's transaction may have no right to run a script."""
    cdef Plan plan
    cdef Py_ssize_t at
    cdef set found = set()
    for plan in plans:
        for at in range(0 if plan.rules else plan.steps.used):
            if is_named(name_in(&plan.steps.slices[at]), b"xadd"):
                found.add(first + at)
        first += plan.steps.used
    return found


cdef bint can_journal(list plans) except -1:
    """Whether there are scripts, and nothing else writes keys that it does not name."""
    cdef Plan plan
    cdef bint has_scripts = False
    for plan in plans:
        if plan.is_unjournalled:
            return False
        has_scripts = has_scripts or plan.scripts is not None
    return has_scripts


cdef bint may_flush(list plans, list replies) except -1:
    """Whether these plans may have removed the record themselves. A script's reply names its calls."""
    cdef Plan plan
    cdef bint has_scripts = False
    for plan in plans:
        if FLUSH in (plan.asked or ()):
            return True
        has_scripts |= plan.has_other_keys
    return has_scripts and any(map(REMOVES_RECORD.search, replies))


cdef Strings replies_of_run(Plan plan):
    return plan.reply if plan.steps.used else with_refused((), plan.refused)


cdef int set_checked(Plan plan, Writes writes, EntryKeys entry) except -1:
    plan.writes = entry.checked(writes, KIND_OVERWRITE)
    return 0 if plan.writes.count == writes.count else move_attempts(plan, writes, plan.writes)


cdef int move_attempts(Plan plan, Writes old, Writes new) except -1:
    """Keep each attempt behind the writes that preceded it, when writes are added or removed."""
    cdef Py_ssize_t end = 0
    if plan.attempts is None:
        return 0
    places, ends = {}, [0]
    for at, write in reversed(list(enumerate(new.listed()))):
        places.setdefault((write[KIND], write[DATABASE], write[COMMAND]), []).append(at)
    for write in old.listed():
        if left := places.get((write[KIND], write[DATABASE], write[COMMAND])):
            end = max(end, left.pop() + 1)
        ends.append(end)
    plan.attempts = [(ends[place], command) for place, command in plan.attempts]
    return 0


cdef dict attempts_by_work(works):
    cdef dict found = {}
    cdef Py_ssize_t at
    for at in range(len(works)):
        if attempts := attempts_of(works[at]):
            found[at] = attempts
    return found


cdef list attempts_of(Work work):
    cdef Plan plan
    cdef list found = None
    cdef Py_ssize_t start = 0
    if type(work.plan) is not list:
        return (<Plan>work.plan).attempts
    for plan in <list>work.plan:
        if plan.attempts is not None:
            found = found or []
            found += [(start + place, command) for place, command in plan.attempts] if start else plan.attempts
        start += plan.writes.count
    return found


cdef int take_results(Work work) except -1:
    cdef Plan plan
    cdef Strings replies
    cdef Writes writes
    cdef list strays, messages
    if type(work.plan) is not list:
        plan = work.plan
        work.reply = plan.reply if plan.run is None else replies_of_run(plan).string(0)
        work.writes, work.strays, work.messages, work.failed = plan.writes, plan.strays, plan.messages, plan.failed
        return 0
    plan = work.plan[0] if len(work.plan) == 1 else None
    if plan is not None and plan.run is not None:
        work.reply, work.writes = pack(replies_of_run(plan)), plan.writes
        return 0
    replies, writes, strays, messages = Strings.__new__(Strings), Writes.__new__(Writes), [], []
    for plan in work.plan:
        if plan.run is None:
            replies.append(plan.reply)
        else:
            replies.extend(replies_of_run(plan))
        writes.extend(plan.writes)
        strays += plan.strays
        messages += plan.messages
    work.reply, work.writes, work.strays, work.messages = pack(replies), writes, strays, messages
    return 0


cdef int add_steps(Steps steps, Plan plan, dict places, dict firsts) except -1:
    """Add the plan's steps, with its scripts wrapped. `places` has the EVAL of each script so far; None: no script is
    sent by its name. `firsts` gets the place of each EVALSHA, with that of the EVAL before it."""
    cdef Script script
    cdef Py_ssize_t at, start = 0
    if plan.scripts is not None and plan.steps.used:
        for at, script in plan.scripts.items():
            if script.noted is None:
                continue
            steps.push_range(plan.steps, start, at)
            if places is not None and script.name in places and len(places) <= NAMED_SCRIPTS_MOST:
                command = request_of([b"EVALSHA", script.name, *script.words[2:]])
                firsts[steps.used] = places[script.name]
            else:
                command = request_of([b"EVAL", script.noted, *script.words[2:]])
                if places is not None:
                    places[script.name] = steps.used
            steps.push(slice_of(command), plan.database)
            start = at + 1
    return steps.push_range(plan.steps, start, plan.steps.used)


cdef int take_out_refused(list plans, Py_ssize_t at, dict refusals) except -1:
    """The datastore does not queue some steps, such as a command that it does not know."""
    cdef Plan plan
    for plan in plans:
        places, at = range(at, at + len(plan.steps)), at + len(plan.steps)
        said = [refusals[one] for one in places if one in refusals]
        if said and plan.run is not None:
            plan.refused = plan.refused or {}
            left = [index for index in range(len(plan.run.steps)) if index not in plan.refused]
            plan.refused.update({index: refusals[one] for one, index in zip(places, left) if one in refusals})
            plan.steps = as_steps([step for one, step in zip(places, plan.steps) if one not in refusals])
        elif said:
            plan.reply = aborted_by(said[0]) if plan.is_transaction() else said[0]
            plan.failed, plan.steps = plan.keys, NO_STEPS
    return 0


cdef list without_keys(list writes, set keys):
    """A write of one of these keys is left out, and followers get the values of the others that it writes."""
    cdef list kept = []
    for write in writes:
        if keys.isdisjoint(write[KEYS]):
            kept.append(write)
        elif own := tuple([key for key in written_by(write) if key not in keys]):
            kept.append((RELOAD, write[DATABASE], own, b"", b"", 0))
    return kept


cdef bint is_atomic(Plan plan) except -1:
    if plan.run is not None or plan.given or plan.watched or not plan.how:
        return False
    return len(plan.steps) > (0 if plan.is_transaction() else 1)


cdef bytes aborted_by(bytes refusal):
    return transactions.aborted(refusal) if fate(refusal) & Fate.UNDONE else BECAUSE + refusal[1:]
