"""From a client's request to its Plan: the commands that a leader's datastore gets, and the keys that they need.

A script is sent with notes (script_probes), so that its writes are known afterwards.
"""

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport KeyWalk, RequestScan, Span
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes, as_strings, bytes_of, part_of, slice_of
from dynomite_mp.protocol.redis.databases cimport framed_row
from dynomite_mp.protocol.redis.resp cimport walk_key, walk_keys
from libc.stdint cimport int64_t
from libc.string cimport memchr, memcmp

import re
from functools import lru_cache

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis import script_notes
from dynomite_mp.protocol.redis import script_rights
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.expiry import absolute
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.function_scripts import script_of
from dynomite_mp.datastore.redis.per_write import BY_ID, EVAL_ID, Run, has_auto_id, id_of, overwrites
from dynomite_mp.datastore.redis.steps import MARK, Steps
from dynomite_mp.datastore.redis.stream_state import with_named_content
from dynomite_mp.datastore.redis.watches import FLUSH, watched_keys
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.script_notes import CACHED_BYTES
from dynomite_mp.protocol.redis.script_probes import probing
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef object SCRIPT_OR_SELECT = re.compile(rb"\*\d+\r\n\$\d+\r\n(?:eval|evalsha|fcall|(select))\r", re.IGNORECASE).match
cdef object RESERVED_PATTERN = re.compile(rb"\n(?:by|get)\r\n\$\d+\r\n" + RESERVED, re.IGNORECASE).search   # of SORT
cdef object cached_probing = lru_cache(256)(probing)
cdef list LAST_TEXTS = [None] * 256     # by length
cdef bytes NO_NAME = b"0" * 40      # of a script that no datastore has
cdef tuple AS_TRANSACTION = (transactions.PLAIN, transactions.TOGETHER)
# Plans share these, so nothing is ever added to them.
cdef Strings NO_KEYS = Strings()
cdef Steps NO_STEPS = Steps()
cdef Writes NO_WRITES = Writes()


cdef class Plan:
    """What the datastore is sent for one command, script or transaction, or for a Run, and what has come of it."""

    cdef bint is_transaction(self) except -1:
        return self.how in AS_TRANSACTION


cdef class Script:
    """A call of a script or function that may write."""


cdef Plan new_plan(int database, list commands):
    cdef Plan plan = Plan.__new__(Plan)
    plan.database, plan.commands, plan.how, plan.watch, plan.reply = database, commands, b"", b"", b""
    plan.keys, plan.probed, plan.steps, plan.writes = NO_KEYS, NO_KEYS, NO_STEPS, NO_WRITES
    plan.rules = plan.strays = plan.messages = plan.failed = ()
    return plan


cdef list plans_for(const Slice* commands, Py_ssize_t count, int protocol, now_ms):
    """Plan the commands of one request. Neighbours that a Run takes share a plan."""
    cdef list plans = []
    cdef Run run = Run.__new__(Run)
    cdef Plan plan
    cdef int64_t started_ms = now_ms
    cdef Py_ssize_t at
    for at in range(count + 1):
        if at < count and run.take(commands[at], started_ms):
            continue
        if run.steps.used:
            plan = new_plan(0, None)
            plan.run, plan.keys, plan.probed, plan.protocol = run, run.keys, run.probed, protocol
            plan.is_write, plan.is_overwrite = run.is_write, run.keys.used and not run.probed.used
            plans.append(plan)
            run = Run.__new__(Run) if at < count else None
        if at < count:
            plans.append(plan_of(bytes_of(&commands[at]), protocol, now_ms))
    return plans


cdef Plan plan_of(bytes command, int protocol, now_ms):
    cdef RequestScan scan
    cdef const CommandRow* found
    cdef bytes bare
    cdef list words
    cdef Plan plan
    cdef Slice whole = slice_of(command)
    cdef bint is_marked = memchr(whole.p, MARK, whole.n) != NULL
    database, bare = 0, command if id_of(&whole) == EVAL_ID else absolute(command, now_ms)
    if is_marked:
        database, bare = unaddressed(bare)
    if has_auto_id(slice_of(bare)):
        bare = with_named_content(bare)
    found = framed_row(bare, len(bare), &scan)
    row, words = None if found == NULL else BY_ID[found.id], words_in(bare)
    plan = new_plan(database, [bare])
    plan.request, plan.protocol = command, protocol
    if is_marked and has_reserved_prefix(slice_of(bare)) and has_reserved_key(command):
        plan.commands, plan.reply, plan.protocol = [], error_line("reserved_key"), 0
    elif row is None or row.access != "write":
        if row is not None and row.name == "dyno:await":
            plan.commands = [request_of([b"TYPE", words[1]])]
    elif row.name == "dyno:unit":
        plan_transaction(plan, words)
    elif row.resp3_shape == "script":
        plan.keys = plan.probed = names_in(bare, &scan, found, database)
        plan.asked, plan.how, plan.is_write, plan.has_other_keys = [bare], transactions.SINGLE, True, True
        add_script(plan, 0, words, database)
    else:
        plan.keys, plan.row, plan.words, plan.is_write = names_in(bare, &scan, found, database), row, words, True
        plan.is_overwrite = overwrites(found, bare, &scan)
        plan.probed = NO_KEYS if plan.is_overwrite else plan.keys
    return plan


cdef bint has_reserved_prefix(Slice text) except -1:
    """Its first byte is rare, so looking for that is the fastest search through a script."""
    cdef bytes prefix = RESERVED
    cdef const char* end = text.p + text.n
    cdef const char* found = <const char*>memchr(text.p, MARK, text.n)
    while found != NULL and (end - found < len(prefix) or memcmp(found, <char*>prefix, len(prefix))):
        found = <const char*>memchr(found + 1, MARK, end - found - 1)
    return found != NULL


cdef bint has_reserved_key(bytes command) except -1:
    for key in frame_keys(command).keys:
        if key.startswith(RESERVED):
            return True
    return RESERVED_PATTERN(command) is not None


cdef Strings names_in(bytes command, RequestScan* scan, const CommandRow* row, int database):
    cdef KeyWalk walk
    cdef Span key
    cdef int64_t index
    cdef Slice whole = slice_of(command)
    cdef Strings names = Strings.__new__(Strings)
    if walk_keys(&walk, whole.p, scan, row) > 0:
        while walk_key(&walk, &key, &index):
            if database:
                names.append(named(database, whole.p[key.off:key.off + key.len]))
            else:
                names.push(part_of(&whole, key.off, key.len), 0)
    return names


cdef int plan_transaction(Plan plan, list words) except -1:
    cdef Py_ssize_t first = 2 + int(words[1]), at
    cdef list requests = words[first + 2:]
    cdef bytes asked
    if not 2 <= first <= len(words) - 2:
        raise ValueError("a transaction has a wrong number of keys")
    how, watch = words[first], words[first + 1]
    if how == transactions.READ:
        plan.commands, plan.is_write = requests, watch == transactions.ORDERED
        return 0
    plan.how, plan.watch = how, watch
    if how == transactions.WATCH:
        plan.watched, plan.commands, plan.protocol = watched_keys(plan.database, requests), [], 0
        return 0
    if how == transactions.UNWATCH:
        plan.commands, plan.protocol = [], 0
        return 0
    if watch == transactions.TWO_DATABASES:
        plan.watch = b""
        plan.keys = plan.probed = as_strings(words_in(plan.request)[2:first])
    else:
        plan.keys = plan.probed = as_strings(
            [named(plan.database, key) if plan.database else key for key in words[2:first]])
    plan.is_write = True
    if how == transactions.EVICTED:
        plan.commands, plan.protocol = [request_of([b"PING"])], 0
        return 0
    plan.asked = requests
    plan.is_unjournalled = plan.has_other_keys = FLUSH in requests
    for asked in requests:
        if asked.startswith(script_rights.HEAD):
            plan.rules, opened = zip(*map(script_rights.opened, requests), strict=True)
            plan.asked = list(opened)
            break
    database = plan.database
    for at in range(len(plan.asked)):
        found = SCRIPT_OR_SELECT(plan.asked[at])
        if found is None:
            if has_auto_id(slice_of(plan.asked[at])):
                plan.asked[at] = with_named_content(plan.asked[at])
        elif found[1]:
            database = int(words_in(plan.asked[at])[1])
        else:
            plan.has_other_keys = True
            add_script(plan, at, words_in(plan.asked[at]), database)
    plan.commands = list(plan.asked)
    return 0


cdef int add_script(Plan plan, Py_ssize_t at, list words, int database) except -1:
    cdef Script script = Script.__new__(Script)
    script.words, script.database, script.name = words, database, b""
    if plan.scripts is None:
        plan.scripts = {}
    plan.scripts[at] = script
    return 0


cdef tuple wrapped(bytes text, int database, position):
    """An equal text of an earlier call has its hash already, and comparing costs far less than hashing."""
    cdef Py_ssize_t place = len(text) % len(LAST_TEXTS)
    if len(text) > CACHED_BYTES:
        return probing(text, database, position)
    if LAST_TEXTS[place] != text:
        LAST_TEXTS[place] = text
    return cached_probing(LAST_TEXTS[place], database, position)


cdef int wrap_scripts(Plan plan, position, dict functions) except -1:
    """Replace each script by one that records its calls. `functions` has those that the plan calls, if they exist.

    A script that cannot be wrapped must not write. So a name without its text gets NOSCRIPT.
    """
    cdef Script script
    cdef list words
    for at, script in plan.scripts.items():
        words, is_limited = script.words, bool(plan.rules and plan.rules[at])
        command = words[0].lower()
        function = functions.get(words[1].lower()) if command == b"fcall" and words[2].isdigit() else None
        if function is not None and b"no-writes" not in function.flags and (text := script_of(*function)):
            command, script.words = b"eval", [b"EVAL", text, *words[2:]]
            words = script.words
        if command == b"eval":
            noted, script.name = wrapped(words[1], script.database, position)
            if not plan.rules:                      # the executor sends it by its text or by its name
                script.noted = noted
                continue
            words = script_notes.noting_checked(words, noted) if is_limited else [b"EVAL", noted, *words[2:]]
            plan.is_unjournalled |= is_limited  # its user may not write the position
        elif command == b"evalsha":
            words = [b"EVALSHA", NO_NAME, *words[2:]]
        elif not is_limited:
            words = [b"FCALL_RO", *words[1:]]
        plan.commands[at] = request_of(words)
    return 0
