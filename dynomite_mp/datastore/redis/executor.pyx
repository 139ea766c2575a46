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
from libc.string cimport strchr, strncasecmp

from dynomite_mp.protocol.buffer cimport ByteBuffer
from dynomite_mp.datastore.redis.calls cimport Calls
from dynomite_mp.datastore.redis.plans cimport Plan, Script, new_plan, plan_of, wrap_scripts

from dynomite_mp.errors import Fate
from dynomite_mp.datastore.interface import Work
from dynomite_mp.protocol.log.entries import CANCELLED, NEW_KEY, OVERWRITE, RELOAD, REPLAY, pack
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.datastore.redis.dump_trials import DumpTrials
from dynomite_mp.datastore.redis.field_deadlines import FieldDeadlines
from dynomite_mp.datastore.redis.per_write import EntryKeys, Run, about_each, are_plain, is_simple, steps_of, survey
from dynomite_mp.datastore.redis.script_journal import UNFINISHED_MARK, with_journal
from dynomite_mp.datastore.redis.unknown_effects import with_values, written_by
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.redis.function_scripts import functions_in
from dynomite_mp.protocol.redis.refusals import BECAUSE, fate
from dynomite_mp.protocol.redis.replies import OK_LINE, array_of, elements_of, error_line, no_array
from dynomite_mp.protocol.redis.request_writer import request_of

cdef enum:
    NAMED_SCRIPTS_MOST = 100        # in one transaction; Redis 7.4 keeps the last 500 that it has got by EVAL

cdef object REMOVES_RECORD = re.compile(rb"flushall|flushdb|swapdb|dyno:forget", re.IGNORECASE)


@cython.final
cdef class RedisExecutor:
    """See datastore.interface.Executor. `effects` is a writes.Effects, and `values` is Datastore.values."""

    cdef object connection, owns, rights, watches, effects, position, values, field_deadlines, trials
    cdef dict functions             # the datastore's, when they were last listed
    cdef bint uses_names            # False once the datastore has refused EVALSHA

    def __init__(self, connection, owns, rights, watches, effects, position, values):
        self.connection, self.owns, self.rights, self.watches, self.effects = connection, owns, rights, watches, effects
        self.position, self.values, self.functions, self.uses_names = position, values, {}, True
        self.field_deadlines, self.trials = FieldDeadlines(connection), DumpTrials(connection)

    def forget_old(self, now_ms):
        self.watches.forget_old(now_ms)
        self.field_deadlines.forget_old()
        self.functions = {}

    # ---- before the transaction

    def prepare(self, bytes command, int protocol, now_ms):
        cdef Plan plan = plan_of(command, protocol, now_ms)
        work = Work(plan.is_write, plan.keys, plan, len(command), plan.protocol, plan.is_overwrite)
        work.has_other_keys = plan.has_other_keys
        if plan.watch and plan.is_write:
            work.watched = self.watches.keys_of(plan.watch)
        return work

    def prepare_run(self, commands, int protocol, now_ms):
        cdef list plans = [], keys = [], overwritten = [], simple = []
        cdef Plan plan
        cdef bint is_write = False, has_other_keys = False
        for command in (*commands, None):
            if command is not None and is_simple(command):
                simple.append(command)
                continue
            if simple:
                plans.append(plan_of_run(simple, protocol, now_ms))
                simple = []
            if command is not None:
                plans.append(plan_of(command, protocol, now_ms))
        for plan in plans:
            is_write, has_other_keys = is_write or plan.is_write, has_other_keys or plan.has_other_keys
            keys += plan.keys
            overwritten += plan.run.overwritten if plan.run is not None else plan.keys if plan.is_overwrite else ()
        size_bytes = sum(map(len, commands))
        return Work(is_write, keys, plans, size_bytes, protocol, False, overwritten, has_other_keys)

    def accepts(self, values):
        return self.trials.accepts(values)

    def prepare_writes(self, writes):
        cdef Plan plan = new_plan(0, [])
        plan.keys, plan.probed, size_bytes = survey(writes)
        plan.given, plan.is_write = writes, True
        return Work(True, plan.keys, plan, size_bytes, 0, not plan.probed)

    # ---- the transaction

    def run(self, works, record, clock_ms):
        cdef list plans = plans_of(works), replies, own
        cdef Plan plan
        cdef Calls calls
        cdef ByteBuffer room = ByteBuffer()
        cdef EntryKeys entry
        cdef Py_ssize_t at
        if self.calls_unknown_function(plans):
            listed, = yield from self.connection.one_by_one([(0, request_of([b"FUNCTION", b"LIST", b"WITHCODE"]))], 2)
            self.functions = {} if listed[0] == c'-' else functions_in(listed)
        self.effects.now_ms = started_ms = clock_ms()
        probed = self.make_steps(plans, started_ms)
        protocol = max([work.protocol for work in works], default=0)
        replies = yield from self._execute(plans, about_each(b"PTTL", probed), record, protocol)
        entry, at = EntryKeys(started_ms, clock_ms()), len(probed)
        entry.note_probes(probed, replies)
        for plan in plans:
            if not plan.steps:
                continue
            own, at = replies[at:at + len(plan.steps)], at + len(plan.steps)
            if plan.asked:
                calls = Calls(plan, own, entry, room, self.effects.note_call)
                while not calls.note_some():
                    yield from self.connection.pause()
                self.finish_calls(plan, calls, entry)
            else:
                self.finish(plan, own, entry)
            if plan.writes and self.watches.by_key:
                self.watches.note_writes(plan.writes)
        if entry.has_unknown:
            operations, are_merged = [plan.writes for plan in plans], [bool(plan.given) for plan in plans]
            for plan, writes in zip(plans, (yield from with_values(operations, are_merged, self.values, clock_ms()))):
                plan.writes = writes
        if hash_writes := hash_writes_of(plans):
            checks = yield from self.field_deadlines.checks(hash_writes, [plan.writes for plan in plans])
            plan = [plan for plan in plans if plan.writes].pop()
            plan.writes = [*plan.writes, *checks]
        for work in works:
            take_results(work)
        return entry.executed

    cdef bint calls_unknown_function(self, list plans) except -1:
        """Coordinators turn a function that writes into a script, unless they do not know it yet. So only the listing
        of one with the flag no-writes is used again, which the datastore enforces."""
        cdef Plan plan
        cdef Script script
        for plan in plans:
            for script in plan.scripts.values() if plan.scripts is not None else ():
                if script.words[0].lower() == b"fcall":
                    function = self.functions.get(script.words[1].lower())
                    if function is None or b"no-writes" not in function[2]:
                        return True
        return False

    cdef list make_steps(self, list plans, now_ms):
        """Returns the keys to probe."""
        cdef dict probed = {}
        cdef Plan plan
        for plan in plans:
            for key in plan.probed:
                probed[key] = None
            plan.steps = []
            if plan.run is not None:
                plan.steps = plan.run.steps
            elif plan.watch and plan.how != transactions.WATCH and not (
                    self.watches.end(plan.watch, now_ms) and plan.is_write):
                plan.reply = no_array(plan.protocol or 2)
            elif plan.watched:
                plan.steps = about_each(b"PTTL", plan.watched)
            elif plan.given:
                plan.steps = steps_of(plan.given)
                if len(plan.steps) < len(plan.given):
                    plan.writes = [write for write in plan.given if write[0] == CANCELLED]
            elif plan.commands:
                if plan.scripts is not None:
                    wrap_scripts(plan, self.position, self.functions)
                commands = self.rights.around(plan.rules, plan.commands) if plan.rules else plan.commands
                plan.steps = [(plan.database, command) for command in commands]
            else:
                plan.reply = plan.reply or array_of([])
        return list(probed)

    def _execute(self, list plans, list probes, record, protocol):
        """Returns a reply for each probe, and for each step that the plans have afterwards."""
        cdef list steps
        cdef dict firsts
        cdef list head = []
        if record and self.connection.may_journal and can_journal(plans):
            head.append((0, request_of([b"SET", self.position.key, with_journal(record)])))
        while True:
            steps, firsts = head + probes, {}
            add_steps(steps, plans, firsts, self.uses_names)
            replies, refusals = yield from self.connection.attempt(steps, record, protocol, bool(head))
            if replies is not None:
                for at, first in firsts.items():
                    if replies[at].startswith(b"-NOSCRIPT") and replies[first][0] == c'-':  # it does not compile
                        replies[at] = replies[first]
                if head and replies[0][0] == c'-':
                    raise self.connection.trouble(replies[0])
                return replies[1:] if head else replies
            if not refusals:
                return (yield from self._execute_while_full(plans, probes, record, protocol))
            if min(refusals) < len(head) + len(probes):
                raise self.connection.trouble(refusals[min(refusals)])
            if firsts.keys().isdisjoint(refusals):
                take_out_refused(plans, len(head) + len(probes), refusals)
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
            if plan.given:
                steps += [(database, self.connection.force(command)) for database, command in plan.steps]
            elif is_atomic(plan):
                steps += [(plan.database, request_of([b"MULTI"])), *plan.steps, (plan.database, request_of([b"EXEC"]))]
            else:
                steps += plan.steps
        said = yield from self.connection.one_by_one(steps, protocol)
        if record:
            yield from self.connection.forced((), record, may_flush(plans, said))
        replies = said[:at]
        for plan in plans:
            count = len(plan.steps) + 2 * is_atomic(plan)
            own, at = said[at:at + count], at + count
            if not is_atomic(plan):
                replies += [elements_of(one)[0] if plan.given and one[0] != c'-' else one for one in own]
            elif own[count - 1][0] == c'-':
                plan.reply, plan.steps = aborted_by([one for one in own if one[0] == c'-'][0]), []
            else:
                replies += elements_of(own[count - 1])
        return replies

    # ---- after the transaction

    cdef int finish(self, Plan plan, list replies, EntryKeys entry) except -1:
        if plan.run is not None:
            for at, refusal in sorted(plan.refused.items()) if plan.refused else ():
                replies.insert(at, refusal)
            plan.reply = replies
            plan.writes = entry.checked(plan.run.writes(replies, self.effects.writes_of)) if plan.is_write else ()
        elif plan.given:
            self.finish_given(plan, replies, entry)
        elif plan.how == transactions.EVICTED:
            self.watches.note_writes(entry.note_missing(plan.keys))
            plan.reply = OK_LINE
        elif plan.how == transactions.WATCH:
            self.watches.begin(plan.watch, plan.watched, replies, entry.started_ms)
            plan.reply = OK_LINE
        else:
            plan.reply = reply = replies[0]
            if plan.row is not None and reply[0] != c'-':       # an error changes nothing
                made = self.effects.writes_of(plan.database, plan.row, plan.words, plan.commands[0], reply)
                plan.writes = entry.checked(made)
        return 0

    cdef int finish_calls(self, Plan plan, Calls calls, EntryKeys entry) except -1:
        cdef list writes = calls.writes, strays = []
        cdef tuple write
        declared = plan.probed if len(plan.probed) < 8 else set(plan.probed)
        plan.reply = array_of(calls.replies) if plan.is_transaction() else calls.replies[0]
        for write in writes:
            for key in write[2]:
                if not (key in declared or self.owns(key)):
                    strays.append(key)
        if strays:
            writes = without_keys(writes, set(strays))
            if plan.reply[0] != c'-':
                plan.reply = error_line("stray_key", strays[0])
        plan.messages, plan.strays, plan.writes = calls.messages, strays, entry.checked(writes)
        return 0

    cdef int finish_given(self, Plan plan, list replies, EntryKeys entry) except -1:
        cdef list writes = list(plan.writes), failed = []
        cdef bytes command, reply
        plan.reply = OK_LINE
        if are_plain(plan.given, replies):
            plan.writes = entry.checked(plan.given)
            return 0
        for write, reply in zip([one for one in plan.given if one[3]], replies, strict=True):
            kind, database, keys, command, _, deadline = write
            if reply[0] == c'-':
                failed += keys
            elif kind == OVERWRITE and not command.endswith(b"ABSTTL\r\n"):
                writes.append(write)
            else:
                for made in self.effects.of_command(database, command, reply):
                    if deadline == NEW_KEY and not made[5]:
                        made = (*made[:5], NEW_KEY)
                    writes.append((REPLAY, *made[1:]) if kind == REPLAY else made)
        # To the merge rules, an overwrite would be a deletion at the time of these writes.
        plan.failed, plan.writes = failed, entry.checked(writes, REPLAY)
        return 0


cdef Plan plan_of_run(list commands, int protocol, now_ms):
    cdef Plan plan = new_plan(0, [])
    cdef Run run = Run(commands, now_ms)
    plan.run, plan.keys, plan.probed, plan.is_write, plan.protocol = run, run.keys, run.probed, run.is_write, protocol
    return plan


cdef list plans_of(works):
    """A Work has one plan, or a list of them if its request has joined several commands."""
    cdef list plans = []
    for work in works:
        if type(work.plan) is list:
            plans += work.plan
        else:
            plans.append(work.plan)
    return plans


cdef list hash_writes_of(list plans):
    """Return at least the writes that field_deadlines.CONCERNED matches."""
    cdef list found = []
    cdef Plan plan
    cdef tuple write
    cdef const char* name
    for plan in plans:
        for write in plan.writes:
            name = strchr(<bytes?>write[3], c'$')
            name = NULL if name == NULL else strchr(name, c'\n')
            if name != NULL and (name[1] | 0x20 == c'h' or strncasecmp(name + 1, b"restore", 7) == 0):
                found.append(write)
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


cdef int take_results(work) except -1:
    cdef Plan plan
    cdef list replies, writes, strays, messages
    if type(work.plan) is not list:
        plan = work.plan
        work.reply, work.writes, work.strays = plan.reply, plan.writes, plan.strays
        work.messages, work.failed = plan.messages, plan.failed
        return 0
    replies, writes, strays, messages = [], [], [], []
    for plan in work.plan:
        if plan.run is None:
            replies.append(plan.reply)
        else:
            replies += plan.reply if plan.steps else [plan.refused[at] for at in range(len(plan.refused))]
        writes += plan.writes
        strays += plan.strays
        messages += plan.messages
    work.reply, work.writes, work.strays, work.messages = pack(replies), writes, strays, messages
    return 0


cdef int add_steps(list steps, list plans, dict firsts, bint uses_names) except -1:
    """`firsts` gets the place of each EVALSHA, with that of the EVAL before it."""
    cdef dict places = {}
    cdef Plan plan
    cdef Script script
    cdef Py_ssize_t start
    for plan in plans:
        start = len(steps)
        steps += plan.steps
        if not (uses_names and plan.scripts and plan.steps) or plan.rules:
            continue
        for at, script in plan.scripts.items():
            if script.name in places and len(places) <= NAMED_SCRIPTS_MOST:
                steps[start + at] = plan.database, request_of([b"EVALSHA", script.name, *script.words[2:]])
                firsts[start + at] = places[script.name]
            elif script.name:
                places[script.name] = start + at
    return 0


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
            plan.steps = [step for one, step in zip(places, plan.steps) if one not in refusals]
        elif said:
            plan.reply = aborted_by(said[0]) if plan.is_transaction() else said[0]
            plan.failed, plan.steps = plan.keys, []
    return 0


cdef list without_keys(list writes, set keys):
    """A write of one of these keys is left out, and followers get the values of the others that it writes."""
    cdef list kept = []
    for write in writes:
        if keys.isdisjoint(write[2]):
            kept.append(write)
        elif own := tuple([key for key in written_by(write) if key not in keys]):
            kept.append((RELOAD, write[1], own, b"", b"", 0))
    return kept


cdef bint is_atomic(Plan plan) except -1:
    if plan.run is not None or plan.given or plan.watched:
        return False
    return len(plan.steps) > (0 if plan.is_transaction() else 1)


cdef bytes aborted_by(bytes refusal):
    return transactions.aborted(refusal) if fate(refusal) & Fate.UNDONE else BECAUSE + refusal[1:]
