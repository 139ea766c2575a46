"""Builds table rows for unknown commands (newer ones, and those of modules) from a datastore's reply to COMMAND.

Invariant: nothing is guessed. A command is served only if it reads or writes, all of its keys can be found, and it
cannot block a connection that all clients share.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME, Command
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.requests import integer_of, request

BARRED: Final = frozenset({b"admin", b"blocking", b"pubsub", b"incomplete", b"not_key"})
SPECS: Final = 8  # index of the key specs in a command's description, from Redis 7 on

Spec = dict[bytes, Any]
"""One key spec: the merged fields of its begin_search and find_keys."""


@dataclass(frozen=True, slots=True)
class Described(Command):
    """A command row that was built from a datastore's reply to COMMAND."""

    specs: Sequence[Spec] = ()

    def keys_of(self, words: Sequence[bytes]) -> list[bytes]:
        """Return the keys. For a malformed request some may be missing; the datastore reports the error."""
        return [key for spec in self.specs for key in _keys(spec, words[_begin(spec, words) :])]


def keys_in(row: Command, words: Sequence[bytes]) -> list[bytes]:
    """Return the keys of a request, for a row of the table or a Described one."""
    return row.keys_of(words) if isinstance(row, Described) else frame_keys(request(*words)).keys


def described(reply: Sequence[Sequence[Any]]) -> dict[bytes, Described]:
    """Return the rows for the unknown commands in a RESP2 reply to COMMAND, by lower-case name."""
    by_name = {one[0].lower(): one for one in reply}
    return {name: _row(one) for name, one in by_name.items() if name.decode("latin-1") not in COMMAND_BY_NAME}


def _row(description: Sequence[Any]) -> Described:
    name, arity, flags = description[:3]
    access = "write" if b"write" in flags else "read" if b"readonly" in flags else "none"
    specs = _specs(description) if BARRED.isdisjoint(flags) and access != "none" else []
    return Described(
        name.lower().decode("latin-1"), arity, "special", access, "normal" if specs else "refused:not_described",
        "none", "none", "lead" if access == "write" else "none", "as_is", "handler", "never", "same", "described",
        specs=specs,
    )  # fmt: skip


def _specs(description: Sequence[Any]) -> list[Spec]:
    flags, first, last, step = description[2:6]
    if b"movablekeys" not in flags:
        is_keyed = first > 0 and step > 0
        return [{b"index": first, b"lastkey": last if last < 0 else last - first, b"keystep": step}] if is_keyed else []
    if b"module" in flags or len(description) <= SPECS:  # a module may find its keys by a function of its own
        return []
    found = []
    for spec in map(_fields, description[SPECS]):
        begin, find = _fields(spec[b"begin_search"]), _fields(spec[b"find_keys"])
        is_known = begin[b"type"] in (b"index", b"keyword") and find[b"type"] in (b"range", b"keynum")
        if not (is_known and BARRED.isdisjoint(spec[b"flags"])):
            return []
        found.append(_fields(begin[b"spec"]) | _fields(find[b"spec"]))
    return found


def _fields(flat: Sequence[Any]) -> Spec:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _begin(spec: Spec, words: Sequence[bytes]) -> int:
    if b"index" in spec:
        return int(spec[b"index"])
    start = spec[b"startfrom"]
    places = range(start, len(words)) if start >= 0 else range(len(words) + start, 0, -1)
    return next((place + 1 for place in places if words[place].lower() == spec[b"keyword"].lower()), len(words))


def _keys(spec: Spec, rest: Sequence[bytes]) -> Sequence[bytes]:
    step = spec[b"keystep"]
    if b"keynumidx" in spec:
        count = integer_of(rest[spec[b"keynumidx"]]) if spec[b"keynumidx"] < len(rest) else None
        return rest[spec[b"firstkey"] :: step][: max(count or 0, 0)]
    last = spec[b"lastkey"]
    return rest[: last + 1 + (len(rest) // (spec.get(b"limit") or 1) if last < 0 else 0) : step]
