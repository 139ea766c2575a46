"""From the datastore's replies to a script or transaction to the client's replies, the writes and the messages."""

cimport cython

from dynomite_mp.protocol.buffer cimport ByteBuffer
from dynomite_mp.datastore.redis.plans cimport Plan, Script

from dynomite_mp.protocol.log.entries import MODIFY
from dynomite_mp.protocol.redis import script_notes
from dynomite_mp.protocol.redis import script_probes
from dynomite_mp.protocol.redis import script_rights
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.datastore.redis.per_write import EntryKeys, add_simple
from dynomite_mp.protocol.redis.replies import array_of, elements_of
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.transaction_commands import words_in

PAUSE_EVERY = 4096                  # commands


cdef class Calls:
    """`note_other` is writes.Effects.note_call."""

    def __init__(self, Plan plan, list replies, EntryKeys entry, ByteBuffer room, note_other):
        if plan.rules and any(plan.rules):
            replies = elements_of(script_rights.without_extras(plan.rules, array_of(replies)))
        self.plan, self.entry, self.room, self.database = plan, entry, room, plan.database
        self.replies, self.writes, self.messages = replies, [], []
        self.now_ms, self.note_other = entry.started_ms, note_other

    cdef bint note_some(self) except -1:
        """Returns whether all commands are noted. A large transaction takes several calls."""
        cdef Plan plan = self.plan
        cdef Py_ssize_t first = self.noted, at
        self.noted = min(first + <Py_ssize_t>PAUSE_EVERY, len(plan.asked))
        if len(self.replies) != len(plan.asked):
            raise ValueError(f"the datastore has given {len(self.replies)} replies to {len(plan.asked)} commands")
        for at in range(first, self.noted):
            reply = self.replies[at]
            if plan.scripts is not None and at in plan.scripts:
                if (<Script>plan.scripts[at]).name:
                    self.replies[at] = self.note_script(plan.scripts[at], reply)
            elif not add_simple(self.writes, self.database, None, plan.asked[at], reply, self.now_ms, self.room):
                self.note_other(self, words_in(plan.asked[at]), reply, plan.probed, script_probes.KEYS_KNOWN)
        return self.noted == len(plan.asked)

    @cython.boundscheck(True)       # a script can forge its notes
    cdef bytes note_script(self, Script script, bytes reply):
        """Returns the reply that the script would have had without its notes."""
        cdef EntryKeys entry = self.entry
        cdef int selected = self.database
        cdef list notes, words
        cdef bytes said
        cdef Py_ssize_t at
        written = (), script_probes.KEYS_UNKNOWN
        notes, reply = script_notes.notes_and_reply(script.words[1], script.name, reply, self.plan.protocol)
        for at in range(0, len(notes) - 1, 2):
            words, value = notes[at], notes[at + 1]
            if words[0] == script_probes.PROBE:
                entry.before.setdefault(named(self.database, words[1]), value)
            elif words[0] == script_probes.WRITTEN:
                written = [named(self.database, key) for key in words[1:]], value
            elif words[0] == script_probes.FORGET:
                self.writes.append((MODIFY, 0, (), request_of([b"UNLINK", words[1]]), b"", 0))
            else:
                said = script_notes.reply_of(value)
                if not add_simple(self.writes, self.database, None, request_of(words), said, self.now_ms, self.room):
                    self.note_other(self, words, said, *written)
        self.database = selected
        return reply
