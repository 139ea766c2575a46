"""Wraps a user's script so that it records its calls (notes), and decodes the wrapped script's reply.

    noting(text)    the user's script as a function, in which `redis` records each successful call and its reply
    its reply       [notes, result], or [notes, message, line, error], because writes before an error count too.
                    The last element is for the datastore's statistics, which count an error when it is sent

The user's text keeps its line numbers, and cannot see the wrapper's variables. Numbers are recorded as the text that
the datastore converts them to, which differs between versions.

transactions.py decides which calls are writes, and what the replicas get for them.
"""

import hashlib
import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.protocol.redis.commands import COMMANDS
from dynomite_mp.protocol.redis.function_scripts import LINES_BEHIND, READ_ONLY, function_of
from dynomite_mp.protocol.redis.replies import elements_of, encode_reply, is_error, text_of
from dynomite_mp.protocol.redis.transaction_commands import note_calls, reply_of
from dynomite_mp.protocol.redis.transactions import Done

READS: Final = frozenset(
    {row.name.encode() for row in COMMANDS if row.access == "read"} - {b"pfcount"} | {b"ping", b"echo", b"time"}
)
"""The commands that change nothing. PFCOUNT caches its result in the value."""
QUOTED: Final = re.compile(rb"""(?<=['"])\w+(?=['"])""")
TAIL_CALL: Final = re.compile(rb"return\s+(redis|server)\.call")
WAY_AROUND: Final = re.compile(rb"\b(_G|getfenv|loadstring|load)\b")
NOTE_HEAD: Final = re.compile(rb"[\x91-\x9f][\xa3-\xb4][A-Za-z]{3}")  # an array that begins with a command's name
CACHED_BYTES: Final = 64 * 1024
IS_WHOLE: Final = b'assert(loadstring(table.remove(ARGV), "@user_script")) '


def one_line(code: bytes) -> bytes:
    return b" ".join(code.split())


BEFORE: Final = b"local redis, server local body = function(...) "
# error() with a level gives the line. set_repl has no effect, because the append-only file must have every write that
# the replicas get.
# `packable` returns the parts of a reply that effects depend on, in a form that the node can decode. After setresp(3),
# a null leaves a gap in an array, and a key of a map or set can be a table.
AFTER: Final = b"\n" + one_line(
    b"""
end
local real, notes, reads = _G.redis, {}, {%(reads)b}
local function as_text(number)
  local said = real.pcall('echo', number)
  return type(said) == 'string' and said or ('%%.17g'):format(number)
end
local function packable(r)
  if type(r) ~= 'table' or r.ok or r.double then return r or false end
  local copy, kind = {}, r.map and 'map' or r.set and 'set'
  if kind then
    for k, v in pairs(r[kind]) do if type(k) ~= 'table' then copy[k] = packable(v) end end
    return {[kind] = copy}
  end
  for i = 1, table.maxn(r) do copy[i] = packable(r[i]) end
  return copy
end
local function note(r, ...)
  if type(r) == 'table' then if r.err then return end r = packable(r) end
  local a = {...}
  for i, v in ipairs(a) do if type(v) == 'number' then a[i] = as_text(v) end end
  notes[#notes + 1] = cmsgpack.pack(a, r)
end
%(noting)b
local own = setmetatable({}, {
  __index = setmetatable({
    call = noting(real.call), pcall = noting(real.pcall),
    set_repl = function(...) real.set_repl(...) real.set_repl(real.REPL_ALL) end},
    {__index = real, __metatable = false}),
  __newindex = function() error('%(read_only)b', 2) end})
redis, server = own, own
%(globals)b
local line, is_counted = 0
local ok, r = xpcall(body, function(e)
  for level = 3, 9 do
    local at = tonumber(select(2, pcall(error, '', level)):match(':(%%d+):'))
    if at and at <= %(lines)d then line = at break end
  end
  is_counted = type(e) == 'table' and e.ignore_error_stats_update
  return type(e) == 'table' and e.err or 'ERR ' .. tostring(e)
end)
%(last)b
if ok and redis == own then return {table.concat(notes), r} end
local is_text, text = pcall(tostring, r)
r = ok and 'ERR %(read_only)b' or is_text and type(text) == 'string' and text or 'ERR unknown error'
return {table.concat(notes), r, line, {err = r, ignore_error_stats_update = is_counted}}
"""
)
# Reads that the text names are not recorded, as their replies may be large.
NOTING: Final = one_line(
    b"""
local function noting(call) return function(...)
  local r = call(...)
  if not reads[(...) or 0] then note(r, ...) end
  return r
end end
"""
)

# A script can also find `redis` in the table of globals, and code that it loads has its own scope. So a script that
# names one of these ways gets stand-ins for them. Newer servers have no setfenv, which would do the same.
GLOBALS: Final = b"_G, loadstring, load, getfenv, rawget, rawset, next, pairs, getmetatable, setmetatable"
GLOBALS_BEFORE: Final = b"local %b = _G, loadstring, load, rawget(_G, 'getfenv'), %b " % (
    GLOBALS,
    GLOBALS.partition(b"getfenv, ")[2],
)
GLOBALS_AFTER: Final = one_line(
    b"""
do
  local G, copy, compile, inner = _G, {}, loadstring, body
  for name, value in pairs(G) do copy[name] = value end
  local proxy = setmetatable({}, {__metatable = false, __newindex = function() error('%(read_only)b', 2) end,
    __index = function(_, name) if copy[name] == nil then return G[name] end return copy[name] end})
  local function on(target, f) return function(t, ...) if t == proxy then t = target end return f(t, ...) end end
  _G, rawget, next, pairs = proxy, on(copy, rawget), on(copy, next), on(copy, pairs)
  rawset, getmetatable, setmetatable = on(G, rawset), on(G, getmetatable), on(G, setmetatable)
  getfenv = getfenv and function() return proxy end
  loadstring = function(text, name)
    local f, problem = compile(text, name)
    if f then f, problem = compile('local %(names)b = ... return function(...) ' .. text .. '\\nend', name or text) end
    if not f then return nil, problem end
    return f(%(names)b)
  end
  load = function(read, name)
    local parts = {}
    for part in read do if part == '' then break end parts[#parts + 1] = part end
    return loadstring(table.concat(parts), name or '=(load)')
  end
  for at, name in ipairs({%(quoted)b}) do copy[name] = copy[name] and select(at, %(names)b) end
  body = function() local r = inner() if _G ~= proxy then error('%(read_only)b', 0) end return r end
end
"""
) % {
    b"read_only": READ_ONLY,
    b"names": b"redis, server, " + GLOBALS,
    b"quoted": re.sub(rb"\w+", rb"'\g<0>'", b"redis, server, " + GLOBALS),
}


def name_of(text: bytes) -> bytes:
    """Return the SHA-1 digest by which EVALSHA names a script."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def noting(text: bytes) -> bytes:
    """Return the wrapped script."""
    return _noting(text) if len(text) <= CACHED_BYTES else wrapped(text, NOTING, b"")


@lru_cache(256)
def _noting(text: bytes) -> bytes:
    return wrapped(text, NOTING, b"")


def wrapped(text: bytes, noting: bytes, last: bytes) -> bytes:
    """Wrap a script. The Lua code `noting` defines the function of that name, and `last` runs after the script."""
    begin, is_open = _begin_of(text), WAY_AROUND.search(text)
    parts = {
        b"reads": b",".join(sorted({b"%b=1" % word for word in QUOTED.findall(text) if word.lower() in READS})),
        b"lines": len(text.splitlines()) - (LINES_BEHIND if function_of(text) else 0),
        b"globals": GLOBALS_AFTER if is_open else b"",
        b"read_only": READ_ONLY,
        b"noting": noting,
        b"last": last,
    }
    return text[:begin] + (GLOBALS_BEFORE if is_open else b"") + BEFORE + text[begin:] + AFTER % parts


def noting_checked(words: Sequence[bytes], noted: bytes = b"") -> list[bytes]:
    """Build the wrapped EVAL for a restricted user, with a check that the script is valid Lua by itself.

    Otherwise its text could close the wrapper's function and forge notes, which replicas would execute. `noted` is the
    wrapped script, if that is not the result of `noting`.
    """
    _, text, *rest = words
    noted, begin = noted or noting(text), _begin_of(text)
    return [b"EVAL", noted[:begin] + IS_WHOLE + noted[begin:], *rest, b"\n" * bool(begin) + text[begin:]]


def says_no_writes(text: bytes) -> bool:
    """Tell whether the script's first line has the flag no-writes, which the datastore enforces."""
    return b"no-writes" in re.split(rb"[\s=,]", text[: _begin_of(text)])


def _begin_of(text: bytes) -> int:
    """Return the offset of the script's Lua code, after any shebang line."""
    return text.find(b"\n") + 1 if text.startswith(b"#!") else 0


def as_called(words: Sequence[bytes]) -> list[bytes]:
    """Return the FCALL that an EVAL for the datastore was made from, or [] if there is none."""
    name = function_of(words[1].rpartition(AFTER[:32])[0] or words[1])
    return [b"fcall", name, *words[2 : -1 if IS_WHOLE in words[1] else None]] if name else []


def opened(done: Done, text: bytes, reply: bytes, protocol: int, now_ms: int) -> bytes:
    """Return the reply that the unwrapped script would have given, and record its calls in `done`."""
    if is_error(reply):  # the script did not start, or was killed before it wrote
        return reply.replace(name_of(noting(text)), name_of(text))
    notes, *result = elements_of(reply)
    if notes := text_of(notes):
        _note_calls(done, notes, now_ms)
    done.has_returned = len(result) < 2
    return result_of(text, result, protocol)


def calls_in(reply: bytes) -> int:
    """Estimate the number of recorded calls in a wrapped script's reply, without decoding them."""
    return len(NOTE_HEAD.findall(reply))


def result_of(text: bytes, result: list[bytes], protocol: int) -> bytes:
    """Return the client's reply from the elements behind the notes."""
    if len(result) < 2:
        return result[0] if result else encode_reply(None, protocol)
    message = text_of(result[0]).replace(b"\r", b" ").replace(b"\n", b" ")
    line = int(result[1][1:]) or _line_of_tail_call(text)
    if function := function_of(text):
        message = message.replace(b"user_script:", b"user_function:", 1)
        return b"-%b script: %b, on @user_function:%d.\r\n" % (message, function, line)
    return b"-%b script: %b, on @user_script:%d.\r\n" % (message, name_of(text), line)


def _line_of_tail_call(text: bytes) -> int:
    """Return the line of the first `return redis.call(...)`, because Lua keeps no line number for a tail call."""
    found = TAIL_CALL.search(text)
    return 1 + text.count(b"\n", 0, found.start() if found else 0)


def _unpacked(notes: bytes) -> Any:
    size = len(notes) or 1
    values = msgpack.Unpacker(raw=True, strict_map_key=False, read_size=size, max_buffer_size=size)
    values.feed(notes)
    return values


def _note_calls(done: Done, notes: bytes, now_ms: int) -> None:
    selected = done.selected
    note_calls(done, _unpacked(notes), reply_of, now_ms)
    done.select(selected)  # a script's SELECT ends with the script
