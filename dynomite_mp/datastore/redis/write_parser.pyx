"""Divides the command of a write for the merge rules (merge.py), which look at every write several times in a row.

    ZADD board XX 1 a 2 b       head: ZADD board XX     groups: [1 a] [2 b]     fields: a b
"""

cimport cython

from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.log.slices cimport slice_of

from dynomite_mp.protocol.log.entries import COMMAND, KEYS, KIND, MODIFY, OVERWRITE
from dynomite_mp.datastore.redis.per_write import BY_ID, framed
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef enum:
    KEPT_BYTES_MOST = 65536         # a larger command is not kept for the next call

cdef enum:                          # the fields of a form
    OF_MEANING, OF_STEP, OF_FIELD_AT, OF_KIND, OF_LABEL, OF_FRACTION_AT

cdef frozenset ZADD_OPTIONS = frozenset({b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"})


@cython.final
cdef class Parsed:
    """A write's command, divided as the merge rules need it."""

    cdef readonly object meaning    # a merge.Meaning
    cdef readonly bytes name        # in lower case
    cdef readonly list head, groups, fields
    cdef str label


@cython.final
cdef class WriteParser:
    """`meanings` are by the name of a command, and `other` is for the rest. `float_steps` has the commands that may add
    a fraction, each with the place of that argument."""

    cdef dict forms                 # by name: meaning, step, place of the field, kind, label, place of a fraction
    cdef list by_id
    cdef tuple other, zadd, zadd_incr, geoadd
    cdef bytes command
    cdef Parsed last

    def __init__(self, meanings, other, float_steps):
        self.forms = {name: described(one, float_steps.get(name.decode(), 0)) for name, one in meanings.items()}
        self.other, self.zadd_incr = described(other, 0), described(meanings[b"zadd"]._replace(action="add"), 0)
        self.zadd, self.geoadd = self.forms[b"zadd"], self.forms[b"geoadd"]
        self.by_id = [self.other if row is None else self.forms.get(row.name.encode(), self.other) for row in BY_ID]

    cpdef Parsed parsed(self, tuple write):
        """A write with several keys has no meaning."""
        cdef bytes command = write[COMMAND] if len(write[KEYS]) == 1 else b""
        cdef Parsed found
        if command is self.command:
            return self.last
        found = self.divided(words_in(command) if command else [b""])
        if len(command) <= KEPT_BYTES_MOST:
            self.command, self.last = command, found
        return found

    def kind(self, tuple write):
        """See Conflicts.kind."""
        return "overwrite" if write[KIND] == OVERWRITE else self.form_of(write)[OF_KIND]

    def label(self, tuple write):
        """See Conflicts.label."""
        if write[KIND] != MODIFY:
            return "overwrite" if write[KIND] == OVERWRITE else ""
        cdef tuple form = self.form_of(write)
        if form[OF_FRACTION_AT] or form is self.zadd or form is self.geoadd:
            return self.parsed(write).label
        return form[OF_LABEL]

    cdef tuple form_of(self, tuple write):
        """Reads only the command's name, which costs much less than to divide it."""
        cdef bytes command = write[COMMAND]
        cdef RequestScan scan
        return self.by_id[framed(slice_of(command), &scan)] if len(command) and len(write[KEYS]) == 1 else self.other

    cdef Parsed divided(self, list words):
        cdef Parsed found = Parsed.__new__(Parsed)
        cdef Py_ssize_t first = 2, step, field_at, fraction_at, at
        found.name = words[0].lower()
        cdef tuple form = self.forms.get(found.name, self.other)
        cdef bint has_options = form is self.zadd or form is self.geoadd
        while has_options and first < len(words) and words[first].lower() in ZADD_OPTIONS:
            form = self.zadd_incr if words[first].lower() == b"incr" else form
            first += 1
        found.meaning, step, field_at, _, found.label, fraction_at = form
        found.head, found.groups, found.fields = words[:first], [], []
        at = first
        while at + field_at < len(words):
            found.groups.append(words[at:at + step])
            found.fields.append(words[at + field_at])
            at += step
        # Sums of fractions are rounded, so their order matters.
        if first != 2 or (0 < fraction_at < len(words) and not words[fraction_at].lstrip(b"-").isdigit()):
            found.label = ""
        return found


cdef tuple described(meaning, fraction_at):
    family, action, step, field_at = meaning
    label = f"{family} {action}" if action in ("commute", "assign", "add") else ""
    return meaning, step or 1, field_at, "pop" if action == "pop" else family, label, fraction_at
