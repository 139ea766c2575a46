"""Converts a Redis function into an equivalent script, so that its calls can be recorded (script_notes).

The script runs the library's code, which registers its functions with a stub, and then calls one of them. So the
datastore's own library is unchanged, and the library's variables do not persist between calls.
"""

import re
from collections.abc import Sequence
from typing import Final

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
    b"end)() redis, server, dyno_loaded = dyno_real, dyno_real, true local result = dyno_all['%b'](KEYS, ARGV) "
    b"if redis ~= dyno_real then error('%b', 0) end return result"
)
LINES_BEHIND: Final = 2  # the call and the mark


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
