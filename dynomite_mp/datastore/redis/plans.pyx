"""From a client's request to its Plan: the commands that a leader's datastore gets, and the keys that they need.

A script is sent with notes (script_notes), so that its writes are known afterwards.
"""

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport KeyWalk, RequestScan, Span
from dynomite_mp.protocol.redis.databases cimport framed_row
from dynomite_mp.protocol.redis.resp cimport walk_key, walk_keys
from libc.stdint cimport int64_t

import re

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis import script_notes
from dynomite_mp.protocol.redis import script_rights
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.expiry import absolute
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.datastore.redis.per_write import BY_ID
from dynomite_mp.datastore.redis.watches import FLUSH, watched_keys
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef object SCRIPT_COMMAND = re.compile(rb"\*\d+\r\n\$\d+\r\n(?:eval|fcall)", re.IGNORECASE).match
cdef tuple AS_TRANSACTION = (transactions.PLAIN, transactions.TOGETHER)


cdef class Plan:
    """What the datastore is sent for one command, script or transaction, or for a Run, and what has come of it."""

    cdef bint is_transaction(self) except -1:
        return self.how in AS_TRANSACTION


cdef class Script:
    """One that is run with notes."""


cdef Plan new_plan(int database, list commands):
    cdef Plan plan = Plan.__new__(Plan)
    plan.database, plan.commands, plan.how, plan.watch, plan.reply = database, commands, b"", b"", b""
    plan.keys = plan.probed = plan.rules = plan.given = plan.writes = plan.strays = plan.messages = plan.failed = ()
    return plan


cdef Plan plan_of(bytes command, int protocol, now_ms):
    cdef RequestScan scan
    cdef const CommandRow* found
    cdef bytes bare
    cdef list words
    cdef Plan plan
    database, bare = unaddressed(absolute(command, now_ms))
    found = framed_row(bare, len(bare), &scan)
    row, words = None if found == NULL else BY_ID[found.id], words_in(bare)
    plan = new_plan(database, [bare])
    plan.protocol = protocol
    if row is None or row.access != "write":
        if row is not None and row.name == "dyno:await":
            plan.commands = [request_of([b"TYPE", words[1]])]
    elif RESERVED in bare and has_reserved_key(command):
        plan.commands, plan.reply, plan.protocol = [], error_line("reserved_key"), 0
    elif row.name == "dyno:unit":
        plan_transaction(plan, words)
    elif row.resp3_shape == "script":
        plan.keys = plan.probed = names_in(bare, &scan, found, database)
        plan.asked, plan.how, plan.is_write, plan.has_other_keys = [bare], transactions.SINGLE, True, True
        add_notes(plan, 0, words)
    else:
        plan.keys, plan.row, plan.words, plan.is_write = names_in(bare, &scan, found, database), row, words, True
        plan.is_overwrite = row.conflict == "overwrite" and (
            row.leader_if is None or len(words) == 3 or (len(words) == 5 and words[3] == b"PXAT"))
        plan.probed = () if plan.is_overwrite else plan.keys
    return plan


cdef bint has_reserved_key(bytes command) except -1:
    for key in frame_keys(command).keys:
        if key.startswith(RESERVED):
            return True
    return False


cdef list names_in(const char* p, RequestScan* scan, const CommandRow* row, int database):
    cdef KeyWalk walk
    cdef Span key
    cdef int64_t index
    cdef list names = []
    if walk_keys(&walk, p, scan, row) > 0:
        while walk_key(&walk, &key, &index):
            names.append(named(database, p[key.off:key.off + key.len]) if database else p[key.off:key.off + key.len])
    return names


cdef int plan_transaction(Plan plan, list words) except -1:
    cdef Py_ssize_t first = 2 + int(words[1]), at
    cdef list requests = words[first + 2:]
    cdef bytes asked
    if not 2 <= first <= len(words) - 2:
        raise ValueError("a transaction has a wrong number of keys")
    how, watch = words[first], words[first + 1]
    if how == transactions.READ:
        plan.commands = requests
        return 0
    plan.how, plan.watch = how, watch
    if how == transactions.WATCH:
        plan.probed, plan.commands, plan.protocol = watched_keys(plan.database, requests), [request_of([b"PING"])], 0
        return 0
    if how == transactions.UNWATCH:
        plan.commands, plan.protocol = [], 0
        return 0
    plan.keys = plan.probed = [named(plan.database, key) for key in words[2:first]] if plan.database else words[2:first]
    plan.asked, plan.is_write, plan.has_other_keys = requests, True, FLUSH in requests
    for asked in requests:
        if asked.startswith(script_rights.HEAD):
            plan.rules, opened = zip(*map(script_rights.opened, requests), strict=True)
            plan.asked = list(opened)
            break
    plan.commands = list(plan.asked)
    for at in range(len(plan.asked)):
        if SCRIPT_COMMAND(plan.asked[at]):
            plan.has_other_keys = True
            add_notes(plan, at, words_in(plan.asked[at]))
    return 0


cdef int add_notes(Plan plan, Py_ssize_t at, list words) except -1:
    """Replace a script by one that records its calls, if that is possible."""
    cdef Script script
    if words[0].lower() != b"eval":
        return 0
    noted, name = script_notes.probing(words[1])
    if not noted:
        return 0
    script = Script.__new__(Script)
    script.text, script.name, script.arguments = words[1], b"" if plan.rules else name, words[2:]
    if plan.scripts is None:
        plan.scripts = {}
    plan.scripts[at] = script
    if plan.rules and plan.rules[at]:
        plan.commands[at] = request_of(script_notes.probing_wary(words))
    else:
        plan.commands[at] = request_of([b"EVAL", noted, *script.arguments])
    return 0
