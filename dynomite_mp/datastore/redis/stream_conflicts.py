"""The merge rules for a stream that both sides have written.

    shared entries | this side's entries | the other side's entries, with new ids if theirs are too low
                   ^ `_first_own`

Invariant: a merged command removes, acknowledges or skips only entries that its own side had. A group has one position,
so that position stays before `_first_own`, and the group gets the other side's entries again.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Iterable
from itertools import islice, pairwise, takewhile
from typing import Final

from dynomite_mp.datastore.redis.stream_state import after_options
from dynomite_mp.protocol.log.entries import COMMAND, DATABASE, EXPECT, EXPECTED, KEYS, MODIFY, Write, reminder_of
from dynomite_mp.protocol.redis.blocking import stream_options
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

Words = list[bytes]

SEQUENCE_BITS: Final = 64  # an id is one number here, with its milliseconds above these bits
END: Final = 1 << 2 * SEQUENCE_BITS
LENGTH_MOST: Final = (1 << 63) - 1
ID: Final = re.compile(rb"\s*\+?(\d+)(?:-\s*\+?(\d+))?")
NEW_ID: Final = b"id "
"""Begins the content of a reminder with an entry's old and new id. A later leader needs them to resume the merge."""
CONDITIONAL: Final = b"xdelex", b"xackdel"
FIRST_ID_AT: Final = {b"xdel": 2, b"xack": 3, b"xidmprecord": 4, b"xclaim": 5}
"""The other commands with ids have `IDS count` before them."""


class StreamConflicts:
    """`has_partial_ids`: XADD takes an id without its sequence number. `knows_last_id`: it gets every write since the
    sides diverged. `is_shared`: the other side had the stream then."""

    def __init__(self, has_partial_ids: bool, knows_last_id: bool, is_shared: bool) -> None:
        self._has_partial_ids, self._knows_last_id = has_partial_ids, knows_last_id
        self._first_own = END if is_shared else 1
        self._last = 0
        self._own: set[int] = set()
        self._new_ids: dict[int, int] = {}
        self._behind: OrderedDict[int, int] = OrderedDict()  # the merged entries behind `_first_own`: new id, old id
        self._delivered: dict[bytes, int] = {}  # by group
        self._consumers: set[tuple[bytes, ...]] = set()  # that have got entries on this side, behind their groups
        self._may_be_deleted = False  # some of the merged entries, by a command with a condition
        self._reads_new = False  # the last merged XREADGROUP; the XCLAIM behind it names the entries

    def note(self, write: Write, is_merged: bool) -> None:
        """Take the stream's next write in the log, or a reminder of this merge."""
        if not write[COMMAND]:
            self._note_merged(*map(_number, write[EXPECTED].removeprefix(NEW_ID).split()))
            return
        words = words_in(write[COMMAND])
        name = words[0].lower()
        self._may_be_deleted |= is_merged and name in CONDITIONAL
        if name in (b"xadd", b"xsetid"):
            last = _number(words[after_options(words)])
            self._last = max(self._last, last)
            if name == b"xadd" and not is_merged:
                self._own.add(last)
                self._first_own = min(self._first_own, last)
            elif name == b"xadd" and last > self._first_own:
                self._behind.setdefault(last, last)
        elif name == b"xdel" and is_merged:
            self._forget(_ids_in(words))
        elif name == b"xdel":
            self._own.difference_update(_ids_in(words))
        elif name == b"xclaim":
            self._delivered[words[2]] = max(self._delivered.get(words[2], 0), _last_claimed(words))
            self._consumers |= set() if is_merged else {(words[2], words[3])}
        elif _places_group(words):
            self._delivered[words[3]] = self._last if words[4] == b"$" else _number(words[4])

    def merge(self, write: Write) -> list[Write]:
        words = words_in(write[COMMAND])
        name = words[0].lower()
        if name == b"xadd":
            return self._add(write, words)
        return [_like(write, one) for one in RULES[name](self, words)] if name in RULES else [write]

    def _add(self, write: Write, words: Words) -> list[Write]:
        """The new id is as low as possible. With the current time, the sender's next entries would be refused too."""
        old = _number(words[at := after_options(words)])
        new = self._last = max(old, self._last + 1)
        if not self._knows_last_id:
            words[at] = b"%d-*" % (new >> SEQUENCE_BITS) if self._has_partial_ids else b"*"
            return [_like(write, one) for one in self._trim(words)]
        words[at], is_renumbered = _text(new), self._new_ids.get(old, old) != new
        self._note_merged(old, new)
        merged = [_like(write, one) for one in self._trim(words)]
        ids = EXPECT, write[DATABASE], write[KEYS], b"", NEW_ID + _text(old) + b" " + _text(new), 0
        return [*merged, reminder_of(ids)] if is_renumbered else merged

    def _note_merged(self, old: int, new: int) -> None:
        if self._new_ids.get(old, old) != new:
            self._new_ids[old] = new
        if new > self._first_own:
            self._behind[new] = old

    def _trim(self, words: Words) -> list[Words]:
        """Let an XADD or XTRIM trim only the shared entries, and delete the other side's one by one."""
        options = list(map(bytes.lower, words[: after_options(words)]))
        bound = next((at for at in range(2, len(options)) if options[at] in (b"maxlen", b"minid")), 0)
        if not bound or self._first_own == END:
            return [words]
        value = bound + 1 + (words[bound + 1] in (b"~", b"="))
        if options[bound] == b"minid":
            lowest = _number(words[value])
            gone = list(takewhile(lambda new: self._behind[new] < lowest, self._behind))
            words[value] = _text(min(lowest, self._first_own))
        else:
            gone = list(islice(self._behind, max(0, len(self._behind) - int(words[value]))))
            words[value] = b"%d" % min(len(self._own) + max(len(self._behind), int(words[value])), LENGTH_MOST)
            if not self._knows_last_id or self._first_own == 1:  # the number of entries to keep is not known
                words[value] = b"%d" % LENGTH_MOST
        if not gone or self._may_be_deleted or {b"~", b"acked"} & {*options[2:]}:  # the other side may have them
            return [words]
        self._forget(gone)
        return [words, [b"XDEL", words[1], *map(_text, gone)]]

    def _forget(self, ids: Iterable[int]) -> None:
        for one in ids:
            self._behind.pop(one, None)

    def _set_last_id(self, words: Words) -> list[Words]:
        """Its counters do not include this side's entries."""
        if _number(words[2]) <= self._last:
            return []
        self._last = _number(words[2])
        return [words[:3]]

    def _for_same_entries(self, words: Words) -> list[Words]:
        old = (one for one in _ids_in(words) if one in self._new_ids or one not in self._own)
        new = [self._new_ids.get(one, one) for one in old]
        self._may_be_deleted |= words[0].lower() in CONDITIONAL
        self._forget(new if words[0].lower() == b"xdel" else ())
        return _with_ids(words, new)

    def _for_shared_entries(self, words: Words) -> list[Words]:
        return _with_ids(words, [one for one in _ids_in(words) if one < self._first_own])

    def _read(self, words: Words) -> list[Words]:
        self._reads_new = words[-1] == b">"
        return []

    def _claim(self, words: Words) -> list[Words]:
        options = list(map(bytes.lower, words[FIRST_ID_AT[b"xclaim"] :]))
        is_delivery = self._reads_new and (options[-1] == b"justid" or options[1:2] == [b"lastid"])
        self._reads_new = False
        moves = self._advance(words[1], words[2], _last_claimed(words)) if is_delivery else []
        for at, option in enumerate(options, FIRST_ID_AT[b"xclaim"] + 1):
            if option == b"lastid":
                words[at] = _text(min(_number(words[at]), self._first_own - 1))
        return moves + self._for_shared_entries([*words, b"FORCE"] if moves else words)

    def _group(self, words: Words) -> list[Words]:
        if not _places_group(words):
            return [] if words[1].lower() == b"delconsumer" and tuple(words[3:]) in self._consumers else [words]
        is_new, wanted = words[1].lower() == b"create", _number(words[4])
        if wanted < self._first_own or self._first_own == END:
            self._delivered |= {} if is_new else {words[3]: self._last if wanted == END else wanted}
            return [words]
        if is_new:
            return [[*words[:4], _text(self._first_own - 1), b"MKSTREAM"]]
        return self._advance(words[2], words[3], wanted)

    def _advance(self, key: bytes, group: bytes, wanted: int) -> list[Words]:
        """Unlike LASTID, SETID makes the datastore compute the group's lag again."""
        position = min(wanted, self._first_own - 1)
        if position <= self._delivered.get(group, 0):
            return []
        self._delivered[group] = position
        return [[b"XGROUP", b"SETID", key, group, _text(position)]]


RULES: Final[dict[bytes, Callable[[StreamConflicts, Words], list[Words]]]] = {
    **dict.fromkeys((b"xdel", b"xdelex", b"xackdel", b"xidmprecord"), StreamConflicts._for_same_entries),
    **dict.fromkeys((b"xack", b"xnack"), StreamConflicts._for_shared_entries),
    b"xreadgroup": StreamConflicts._read,
    b"xclaim": StreamConflicts._claim,
    b"xgroup": StreamConflicts._group,
    b"xsetid": StreamConflicts._set_last_id,
    b"xtrim": StreamConflicts._trim,
}


def with_any_id(write: Write) -> Write:
    """Return an XADD for a stream whose last id is not known."""
    words = words_in(write[COMMAND])
    words[after_options(words)] = b"*"
    return _like(write, words)


def have_rising_ids(additions: Iterable[Write]) -> bool:
    each = (words_in(write[COMMAND]) for write in additions)
    return all(first < second for first, second in pairwise(_number(words[after_options(words)]) for words in each))


def reads_by_key(words: Words) -> list[bytes]:
    """Return an XREADGROUP for each stream of this one."""
    _, (_, *rest) = stream_options(words)
    count = len(rest) // 2
    return [request(*words[: -len(rest)], rest[at], rest[count + at]) for at in range(count)]


def _like(write: Write, words: Words) -> Write:
    return MODIFY, write[DATABASE], write[KEYS], request(*words), b"", 0


def _number(word: bytes) -> int:
    found = ID.match(word)
    return int(found[1]) << SEQUENCE_BITS | int(found[2] or 0) if found else 0 if word == b"-" else END


def _text(number: int) -> bytes:
    return b"%d-%d" % divmod(number, 1 << SEQUENCE_BITS)


def _places_group(words: Words) -> bool:
    return words[0].lower() == b"xgroup" and words[1].lower() in (b"create", b"setid")


def _first_id_at(words: Words) -> int:
    name = words[0].lower()
    return FIRST_ID_AT.get(name) or list(map(bytes.lower, words)).index(b"ids", 2 if name == b"xdelex" else 3) + 2


def _ids_in(words: Words) -> list[int]:
    return list(map(_number, takewhile(ID.match, words[_first_id_at(words) :])))


def _with_ids(words: Words, ids: list[int]) -> list[Words]:
    first = _first_id_at(words)
    head = words[:first] if words[0].lower() in FIRST_ID_AT else [*words[: first - 1], b"%d" % len(ids)]
    return [[*head, *map(_text, ids), *words[first + len(_ids_in(words)) :]]] if ids else []


def _last_claimed(words: Words) -> int:
    return _number(words[-1]) if words[-2].lower() == b"lastid" else max(_ids_in(words), default=0)
