"""A function as a script that does the same, so that it can tell what it did (script_notes).

The script runs the library's code, which registers its functions with a stand-in, and calls one of them. So the
datastore's own library stays as it was loaded, and nothing lasts in the library's variables from one call to the next.
"""

import re
from collections.abc import Sequence
from typing import Final

LUA: Final = re.compile(rb"#!lua\s", re.IGNORECASE)
MARK: Final = b"\n-- dynomite-mp: function "
# One line, so that those of the library keep their numbers.
BEFORE: Final = (
    b"local dyno_all = {} local redis = setmetatable({register_function = function(name, call) "
    b"if type(name) == 'table' then name, call = name.function_name, name.callback end dyno_all[name] = call end}, "
    b"{__index = redis}) local server = redis; (function() "
)


def script_of(code: bytes, name: bytes, flags: Sequence[bytes]) -> bytes:
    """Empty for one that writes nothing, or is not in Lua."""
    if b"no-writes" in flags or not LUA.match(code):
        return b""
    head = b"#!lua flags=" + b",".join(flags) if flags else b"#!lua"
    body = code.partition(b"\n")[2]
    call = b"end)() redis.register_function = nil return dyno_all['%b'](KEYS, ARGV)" % name
    return b"%b\n%b%b\n%b%b%b" % (head, BEFORE, body, call, MARK, name)


def function_of(text: bytes) -> bytes:
    """The name of the function that a script stands for; empty: none."""
    _, mark, name = text.rpartition(MARK)
    return name if mark and re.fullmatch(rb"\w+", name) else b""
