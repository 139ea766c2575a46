"""From the datastore's replies to a script or transaction to the client's replies, the writes and the messages."""

from libc.stdint cimport INT64_MAX
from libc.string cimport memcmp

from dynomite_mp.datastore.redis.expectations cimport EntryKeys
from dynomite_mp.datastore.redis.per_write cimport add_simple, name_in, with_attempt
from dynomite_mp.datastore.redis.plans cimport Plan, Script
from dynomite_mp.datastore.redis.steps cimport elements_at, elements_in, new_draft, take_draft, text_at
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes, bytes_of, slice_of
from dynomite_mp.protocol.log.unpacking cimport take_count, take_string, take_value
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk

from dynomite_mp.protocol.log.entries import MODIFY
from dynomite_mp.protocol.redis import script_notes
from dynomite_mp.protocol.redis import script_probes
from dynomite_mp.protocol.redis import script_rights
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import array_of
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.transaction_commands import reply_of, words_in

PAUSE_EVERY = 4096                  # commands


cdef class Calls:
    """`effects` is a writes.Effects."""

    def __init__(self, Plan plan, Strings results, EntryKeys entry, effects):
        if plan.rules and any(plan.rules):
            results = elements_in(script_rights.without_extras(plan.rules, array_of(results)))
        if results.used != len(plan.asked):
            raise ValueError(f"the datastore has given {results.used} replies to {len(plan.asked)} commands")
        self.plan, self.entry, self.database, self.results = plan, entry, plan.database, results
        self.replies, self.writes, self.messages = Strings.__new__(Strings), Writes.__new__(Writes), []
        self.now_ms, self.effects = entry.started_ms, effects

    cdef bint note_some(self) except -1:
        """Returns whether all commands are noted. A large transaction takes several calls."""
        cdef Plan plan = self.plan
        cdef Script script
        cdef Slice result
        cdef Py_ssize_t first = self.noted, at
        self.noted = min(first + <Py_ssize_t>PAUSE_EVERY, len(plan.asked))
        for at in range(first, self.noted):
            result, script = self.results.slices[at], None if plan.scripts is None else plan.scripts.get(at)
            if script is not None and script.name:
                self.note_script(script, result)
                continue
            self.replies.push(result, 0)
            plan.attempts = with_attempt(
                plan.attempts, self.writes.count, self.database, slice_of(plan.asked[at]), result)
            if result.p[0] == c'-':
                self.writes.extend(self.effects.of_error(self.database, plan.asked[at], bytes_of(&result)))
            elif script is None and not add_simple(
                    self.writes, self.database, NULL, slice_of(plan.asked[at]), result, self.entry.started_ms):
                words = words_in(plan.asked[at])
                self.effects.note_call(self, words, bytes_of(&result), plan.probed, script_probes.KEYS_KNOWN)
        return self.noted == len(plan.asked)

    cdef int note_script(self, Script script, Slice result) except -1:
        """The client gets the reply that the script would have had without its notes."""
        cdef Strings parts
        cdef int selected = self.database
        if result.p[0] == c'-':
            self.replies.append(bytes_of(&result).replace(script.name, script_notes.name_of(script.words[1])))
            return 0
        parts = elements_at(result)
        if not parts.used:
            raise ValueError("the reply of a script has no notes")
        self.take_notes(text_at(&parts.slices[0]))
        self.database = selected
        if parts.used == 2:
            self.replies.push(parts.slices[1], 0)
        elif parts.used == 1:
            self.replies.append(b"_\r\n" if self.plan.protocol == 3 else b"$-1\r\n")
        else:
            self.replies.append(script_notes.result_of(script.words[1], parts[1:], self.plan.protocol))
        return 0

    cdef int take_notes(self, Slice notes) except -1:
        """Each note is the array of a call's words, and its value. A script can forge them."""
        cdef Slice command, name, note
        cdef bytes said
        written = (), script_probes.KEYS_UNKNOWN
        while notes.n:
            note = notes
            _owner = take_call(&notes, &command)
            value, name = take_value(&notes, True, 0), name_in(&command)
            if name.n < 5 or memcmp(name.p, b"dyno:", 5):
                said = reply_of(value)
                self.plan.attempts = with_attempt(
                    self.plan.attempts, self.writes.count, self.database, command, slice_of(said))
                if not add_simple(self.writes, self.database, NULL, command, slice_of(said), self.entry.started_ms):
                    self.effects.note_call(self, take_value(&note, True, 0), said, *written)
                continue
            kind, *keys = take_value(&note, True, 0)
            if kind == script_probes.FORGET:
                self.writes.append((MODIFY, 0, (), request_of([b"UNLINK", *keys]), b"", 0))
                continue
            if kind == script_probes.PARTIAL and keys:
                self.writes.extend(self.effects.of_partial(self.database, keys[0]))
                continue
            keys = [named(self.database, key) for key in keys] if self.database else keys
            if kind == script_probes.WRITTEN:
                written = keys, value
            elif keys:
                self.entry.note_probe(slice_of(keys[0]), min(int(value), <object>INT64_MAX))
        return 0


cdef object take_call(Slice* notes, Slice* command):
    """Turn the array at the start of `notes` into a command. Return as take_draft does."""
    cdef Buf* out = new_draft()
    cdef Slice word
    cdef Py_ssize_t count = take_count(notes, False), _at
    if put_array(out, count) < 0:
        raise MemoryError
    for _at in range(count):
        take_string(notes, &word)
        if put_bulk(out, word.p, word.n) < 0:
            raise MemoryError
    command.number = 0
    return take_draft(command)
