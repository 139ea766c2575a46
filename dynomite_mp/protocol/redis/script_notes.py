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
from dynomite_mp.protocol.redis.transaction_commands import note_calls
from dynomite_mp.protocol.redis.transactions import Done

READS: Final = frozenset(row.name.encode() for row in COMMANDS if row.access == "read") | {b"ping", b"echo", b"time"}
QUOTED: Final = re.compile(rb"""(?<=['"])\w+(?=['"])""")
TAIL_CALL: Final = re.compile(rb"return\s+(redis|server)\.call")
WAY_AROUND: Final = re.compile(rb"\b(_G|[gs]etfenv|loadstring)\b|(?<![\w.:])load\(")
CACHED_BYTES: Final = 64 * 1024
IS_WHOLE: Final = b'assert(loadstring(table.remove(ARGV), "@user_script")) '

BEFORE: Final = b"local redis, server local body = function(...) "
# Reads that the text names are not recorded, as their replies may be large. error() with a level gives the line.
AFTER: Final = b"\n" + b" ".join(
    b"""
end
local real, notes, reads = _G.redis, {}, {%b}
local function noting(call) return function(...)
  local r = call(...)
  if not reads[(...) or 0] and not (type(r) == 'table' and r.err) then
    local a = {...}
    for i, v in ipairs(a) do if type(v) == 'number' then
      local said = real.pcall('echo', v)
      a[i] = type(said) == 'string' and said or ('%%.17g'):format(v)
    end end
    notes[#notes + 1] = cmsgpack.pack(a, r)
  end
  return r
end end
local own = setmetatable({}, {
  __index = setmetatable({call = noting(real.call), pcall = noting(real.pcall)}, {__index = real}),
  __newindex = function() error('%b', 2) end})
redis, server = own, own
local line, is_counted = 0
local ok, r = xpcall(body, function(e)
  for level = 3, 8 do
    local at = tonumber(select(2, pcall(error, '', level)):match(':(%%d+):'))
    if at and at <= %d then line = at break end
  end
  is_counted = type(e) == 'table' and e.ignore_error_stats_update
  return type(e) == 'table' and e.err or 'ERR ' .. tostring(e)
end)
if ok and redis == own then return {table.concat(notes), r} end
r = ok and 'ERR %b' or tostring(r)
return {table.concat(notes), r, line, {err = r, ignore_error_stats_update = is_counted}}
""".split()
)


PROBE: Final = b"dyno:pttl"
CALL: Final = b"local function noting(call) return function(...) local r = call(...)"
# Before the first call that names a key which the script has not declared, the key's PTTL is noted.
PROBED_CALL: Final = b" ".join(
    b"""
local probed = {} for _, key in ipairs(KEYS) do probed[key] = true end
local function noting(call) return function(...)
  local name, key = ...
  if type(name) == 'string' and not reads[name] then
    if name:lower() == 'select' then probed = {}
    elseif type(key) == 'string' and not probed[key] then
      probed[key] = true
      local left = real.pcall('pttl', key)
      if type(left) == 'number' then notes[#notes + 1] = cmsgpack.pack({'%b', key}, left) end
    end
  end
  local r = call(...)
""".split()
) % PROBE


def name_of(text: bytes) -> bytes:
    """Return the SHA-1 digest by which EVALSHA names a script."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def noting(text: bytes) -> bytes:
    """Return the wrapped script, or b"" if it may bypass the `redis` variable. Every replica must run such a script."""
    return _noting(text) if len(text) <= CACHED_BYTES else _noting.__wrapped__(text)


def noting_wary(words: Sequence[bytes]) -> list[bytes]:
    """Build the wrapped EVAL for a restricted user, with a check that the script is valid Lua by itself.

    Otherwise its text could close the wrapper's function and forge notes, which replicas would execute.
    """
    _, text, *rest = words
    noted, begin = noting(text), _begin_of(text)
    return [b"EVAL", noted[:begin] + IS_WHOLE + noted[begin:], *rest, b"\n" * bool(begin) + text[begin:]]


def probing(text: bytes) -> tuple[bytes, bytes]:
    """Like `noting`, for a leader of the replication log: the notes also say which keys existed (PROBE).

    Return the wrapped script and its name."""
    return _probing(text) if len(text) <= CACHED_BYTES else _probing.__wrapped__(text)


def probing_wary(words: Sequence[bytes]) -> list[bytes]:
    """The whole EVAL of a restricted user; see `noting_wary`."""
    _, noted, *rest = noting_wary(words)
    return [b"EVAL", _with_probes(noted), *rest]


@lru_cache(256)
def _probing(text: bytes) -> tuple[bytes, bytes]:
    probed = noting(text) and _with_probes(noting(text))
    return probed, name_of(probed)


def _with_probes(noted: bytes) -> bytes:
    before, _, after = noted.rpartition(CALL)
    return before + PROBED_CALL + after


def says_no_writes(text: bytes) -> bool:
    """Tell whether the script's first line has the flag no-writes, which the datastore enforces."""
    return b"no-writes" in re.split(rb"[\s=,]", text[: _begin_of(text)])


def _begin_of(text: bytes) -> int:
    """Return the offset of the script's Lua code, after any shebang line."""
    return text.find(b"\n") + 1 if text.startswith(b"#!") else 0


@lru_cache(256)
def _noting(text: bytes) -> bytes:
    if WAY_AROUND.search(text):
        return b""
    begin = _begin_of(text)
    reads = b",".join(sorted({b"%b=1" % word for word in QUOTED.findall(text) if word.lower() in READS}))
    lines = len(text.splitlines()) - (LINES_BEHIND if function_of(text) else 0)
    return text[:begin] + BEFORE + text[begin:] + AFTER % (reads, READ_ONLY, lines, READ_ONLY)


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
    return _result(text, result, protocol)


def notes_and_reply(text: bytes, reply: bytes, protocol: int) -> tuple[list[Any], bytes]:
    """Decode the reply to `probing`. Return each call's words and Lua reply in turn, and the script's reply."""
    if is_error(reply):
        return [], reply.replace(probing(text)[1], name_of(text))
    notes, *result = elements_of(reply)
    return list(_unpacked(text_of(notes))), result[0] if len(result) == 1 else _result(text, result, protocol)


def _result(text: bytes, result: list[bytes], protocol: int) -> bytes:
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


def reply_of(value: Any) -> bytes:
    """Convert a reply from its Lua form back to RESP, as far as effects depend on it."""
    if type(value) is int:
        return b":%d\r\n" % value
    if isinstance(value, list):
        return b"*%d\r\n%b" % (len(value), b"".join(map(reply_of, value)))
    if isinstance(value, dict):  # a status; with setresp(3) a double, a set or a map
        ((kind, inner),) = value.items()
        if kind == b"map" and isinstance(inner, dict):
            return b"%%%d\r\n%b" % (len(inner), b"".join(reply_of(key) + reply_of(inner[key]) for key in inner))
        if kind == b"ok":
            return b"+%b\r\n" % inner
        return reply_of(list(inner) if isinstance(inner, dict | list) else str(inner).encode())
    return encode_reply(None if value is False else int(value) if isinstance(value, float) else value, 2)
