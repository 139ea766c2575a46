"""Converts a Redis function into an equivalent script, so that its calls can be recorded (script_notes).

The script runs the library's code, which registers its functions with a stub, and then calls one of them. So the
datastore's own library is unchanged, and the library's variables do not persist between calls.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.redis.replies import elements_of, text_of

LUA: Final = re.compile(rb"#!lua\s", re.IGNORECASE)
MARK: Final = b"\n-- dynomite-mp: function "
READ_ONLY: Final = b"Attempt to modify a readonly table"
# This is one line, so that the library keeps its line numbers. As in Redis, the library's top level has a different
# `redis` object, which its functions cannot use.
BEFORE: Final = (
    b"local dyno_all, dyno_real, dyno_loaded = {}, redis local redis = setmetatable({}, {__index = setmetatable({"
    b"register_function = function(name, call) "
    b"if dyno_loaded then error({err = 'ERR redis.register_function can only be called on FUNCTION LOAD command'}) end "
    b"if type(name) == 'table' then name, call = name.function_name, name.callback end dyno_all[name] = call end}, "
    b"{__index = redis}), __newindex = function() error('%b', 2) end}) local server = redis; (function() " % READ_ONLY
)
CALL: Final = (
    b"end)() redis, server, dyno_loaded = dyno_real, dyno_real, true local dyno_call = dyno_all['%b'] "
    b"if not dyno_call then return {err = 'ERR Function not found'} end local result = dyno_call(KEYS, ARGV) "
    b"if redis ~= dyno_real then error('%b', 0) end return result"
)
LINES_BEHIND: Final = 2  # the call and the mark


class Function(NamedTuple):
    code: bytes
    """The source code of its library."""
    name: bytes
    flags: list[bytes]


def script_of(code: bytes, name: bytes, flags: Sequence[bytes]) -> bytes:
    """Return the script, or nothing if the library is not in Lua."""
    if not LUA.match(code):
        return b""
    head = b"#!lua flags=" + b",".join(flags) if flags else b"#!lua"
    body = code.partition(b"\n")[2]
    return b"%b\n%b%b\n%b%b%b" % (head, BEFORE, body, CALL % (name, READ_ONLY), MARK, name)


def function_of(text: bytes) -> bytes:
    """Return the name of the function that a script was made from, or b"" for an ordinary script."""
    _, mark, name = text.rpartition(MARK)
    return name if mark and re.fullmatch(rb"\w+", name) else b""


def libraries_in(listed: bytes) -> dict[bytes, bytes]:
    """Return the source code of each library in a RESP2 reply to FUNCTION LIST WITHCODE."""
    return {text_of(library[b"library_name"]): text_of(library[b"library_code"]) for library in _rows(listed)}


def functions_in(listed: bytes) -> dict[bytes, Function]:
    """Return the functions in such a reply, by their names in lower case."""
    found = {}
    for library in _rows(listed):
        code = text_of(library[b"library_code"])
        for row in _rows(library[b"functions"]):
            name = text_of(row[b"name"])
            found[name.lower()] = Function(code, name, [flag[1:-2] for flag in elements_of(row[b"flags"])])
    return found


def _rows(array: bytes) -> list[dict[bytes, bytes]]:
    rows = map(elements_of, elements_of(array))
    return [dict(zip(map(text_of, row[::2]), row[1::2], strict=True)) for row in rows]
