"""Stops a script from calling a command that needs keys of other nodes.

A script runs in one datastore. In a sharded cluster, KEYS would see only that node's share of the keys, and FLUSHDB
would remove only that share. `guarded` puts Lua code before the script that turns such a call into an error. The check
runs at the time of the call, so a script that only contains such a call in an unused branch still works.

Two cases are correct on one node and stay allowed: a database from 1 up, which one node holds whole, and a pattern with
the hash tag of the script's first key.

Datacenters exchange only writes that have keys. So with several datacenters, `flushing_by_key` turns a script's FLUSHDB
or FLUSHALL into one UNLINK for each key, and its SWAPDB into an error. `flushing_by_database` keeps a FLUSHALL out of
the databases that the node does not serve.

The leader of the replication log hides its position from every script that can write (script_probes). A read-only
script runs at any replica, so `hiding_position` does the same for it.

Only a script that names one of these commands in its text or arguments is changed. This prevents mistakes and is no
access control: a script that builds the name from parts is not noticed.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.log.entries import RESERVED

LISTINGS: Final = frozenset({b"keys", b"scan", b"dbsize", b"randomkey"})
ONE_DATABASE: Final = LISTINGS | {b"flushdb"}
OTHER_DATABASES: Final = frozenset({b"flushall", b"swapdb", b"move", b"copy"})
WITHOUT_KEYS: Final = frozenset({b"flushdb", b"flushall", b"swapdb"})
NAMES: Final = ONE_DATABASE | OTHER_DATABASES | {b"select"}
NAME_BYTES: Final = max(map(len, NAMES))
QUOTED_NAME: Final = re.compile(rb"""['"\[](%b)['"\]]""" % b"|".join(sorted(NAMES)), re.IGNORECASE)
COMPUTED_CALL: Final = re.compile(rb"""\.p?call\b(?!\s*\(\s*['"]\w+['"]\s*[,)])""")
CACHED_BYTES: Final = 64 * 1024
RANDOM_TRIES: Final = 64
"""If RANDOMKEY gives a position so often, the database has no other key."""

# One line, so that the script keeps its line numbers.
GUARD: Final = b" ".join(
    b"""
local redis = (function(real, home, open, close)
  local one, others, db = {%b}, {%b}, home
  local function tag(text)
    local first = open ~= '' and text and text:find(open, 1, true)
    local last = first and text:find(close, first + 1, true)
    return last and last > first + 1 and text:sub(first, last)
  end
  local function option(args, name, first)
    for i = first, #args - 1 do if tostring(args[i]):lower() == name then return tostring(args[i + 1]) end end
  end
  local function refusal(name, ...)
    name = tostring(name):lower()
    if name == 'select' then db = tonumber((...)) end
    if not (one[name] or others[name]) or (name == 'copy' and not option({...}, 'db', 3)) then return end
    local pattern = name == 'keys' and tostring((...)) or name == 'scan' and option({...}, 'match', 2)
    if one[name] and db == home and (home > 0 or (tag(pattern) and tag(pattern) == tag(KEYS[1]))) then return end
    return {err = ('%b'):format(name:upper())}
  end
  return setmetatable({
    call = function(...) local refused = refusal(...) if refused then error(refused) end return real.call(...) end,
    pcall = function(...) return refusal(...) or real.pcall(...) end}, {__index = real})
end)(redis, %d, '%b', '%b') local server = redis;
""".split()
)
BY_KEY: Final = b" ".join(
    b"""
local redis = (function(real, db, reserved)
  local function clear()
    for _, key in ipairs(real.call('keys', '*')) do
      if key:sub(1, #reserved) ~= reserved then real.call('unlink', key) end
    end
  end
  local function instead(name, ...)
    name = tostring(name):lower()
    if name == 'select' then db = tonumber((...)) or db
    elseif name == 'swapdb' then return {err = '%b'}
    elseif name == 'flushdb' then clear() return {ok = 'OK'}
    elseif name == 'flushall' then
      local each = 0
      while not real.pcall('select', each).err do clear() each = each + 1 end
      return real.call('select', db)
    end
  end
  return setmetatable({
    call = function(...) local r = instead(...) if r and r.err then error(r) end return r or real.call(...) end,
    pcall = function(...) return instead(...) or real.pcall(...) end}, {__index = real})
end)(redis, %d, '%b') local server = redis;
""".split()
)
BY_KEY_START: Final = BY_KEY.partition(b"%")[0]
BY_DATABASE: Final = b" ".join(
    b"""
local redis = (function(real, db, databases)
  local function instead(call, name, ...)
    local lower = tostring(name):lower()
    if lower ~= 'flushall' then
      local r = call(name, ...)
      if lower == 'select' and not r.err then db = tonumber((...)) end
      return r
    end
    local r
    for each = 0, databases - 1 do
      r = real.pcall('select', each)
      if not r.err then r = real.pcall('flushdb', ...) end
      if r.err then break end
    end
    real.pcall('select', db)
    if r.err and call == real.call then error(r) end
    return r
  end
  return setmetatable({
    call = function(...) return instead(real.call, ...) end,
    pcall = function(...) return instead(real.pcall, ...) end}, {__index = real})
end)(redis, %d, %d) local server = redis;
""".split()
)


def lua_text(text: bytes) -> bytes:
    """Return the bytes as the content of a Lua string."""
    return b"".join(b"\\%03d" % byte for byte in text)


# It needs the variables `real` and `db`. `hiding` makes a call, as if the log's keys did not exist.
HIDING: Final = b" ".join(
    b"""
local function is_reserved(key) return type(key) == 'string' and key:byte() == %d and key:sub(1, %d) == '%b' end
local function refuse(call, why)
  local refusal = {err = why or '%b'}
  if call == real.call then error(refusal) end
  return refusal
end
local function hiding(call, positions, ...)
  local a = {...}
  for i = 2, #a do if is_reserved(a[i]) then return refuse(call) end end
  local name, r = tostring(a[1]):lower(), call(...)
  if type(r) == 'table' and r.err then return r end
  if name == 'select' then db = tonumber(a[2]) end
  if db ~= 0 then return r end
  if name == 'dbsize' then return math.max(r - positions, 0) end
  if name == 'randomkey' then
    for _ = 1, %d do if not is_reserved(r) then return r end r = call(...) end
    return false
  end
  local keys = name == 'keys' and r or name == 'scan' and r[2] or {}
  for i = #keys, 1, -1 do if is_reserved(keys[i]) then table.remove(keys, i) end end
  return r
end
""".split()
) % (RESERVED[0], len(RESERVED), lua_text(RESERVED), WIRE_ERRORS["reserved_key"].text[1:].encode(), RANDOM_TRIES)
WITHOUT_POSITION: Final = b" ".join(
    b"""
local redis = (function(real, db, positions) %b
  return setmetatable({
    call = function(...) return hiding(real.call, positions, ...) end,
    pcall = function(...) return hiding(real.pcall, positions, ...) end}, {__index = real})
end)(redis, %d, %d) local server = redis;
""".split()
)


def may_see_position(text: bytes, args: Sequence[bytes]) -> bool:
    """Return whether the script may list keys, or names a key of the log."""
    is_named = RESERVED[1:] in text or any(word.startswith(RESERVED) for word in args)
    return is_named or bool(_may_call(text, args) & LISTINGS)


def hiding_position(text: bytes, database: int, positions: int) -> bytes:
    """Return a read-only script that does not see the `positions` keys of the log in its datastore."""
    return behind(WITHOUT_POSITION % (HIDING, database, positions), text)


def needs_guard(text: bytes, args: Sequence[bytes], database: int) -> bool:
    """Return whether the script or function library may call a command that needs keys of other nodes."""
    names = _may_call(text, args)
    if names & OTHER_DATABASES:
        return True
    return bool(names & ONE_DATABASE) and (not database or b"select" in names)


def guarded(text: bytes, database: int, hash_tag: bytes) -> bytes:
    """Return the script with the guard, for a client that has selected this database."""
    tables = (b",".join(b"%b=1" % name for name in sorted(names)) for names in (ONE_DATABASE, OTHER_DATABASES))
    error = WIRE_ERRORS["script_needs_all_nodes"].text[1:].replace("{name}", "%s").encode()
    marks = [b"\\%03d" % byte for byte in hash_tag] or [b"", b""]
    return behind(GUARD % (*tables, error, database, *marks), text)


def may_flush(text: bytes, args: Sequence[bytes]) -> bool:
    """Return whether the script may call a write that has no keys."""
    return bool(_may_call(text, args) & WITHOUT_KEYS)


def flushing_by_key(text: bytes, database: int) -> bytes:
    """Return the script with flushes that delete each key. `text` may have the guard, which then decides first."""
    error = WIRE_ERRORS["script_swaps_databases"].text[1:].encode()
    return behind(BY_KEY % (error, database, lua_text(RESERVED)), text)


def flushes_by_key(text: bytes) -> bool:
    """Return whether a script, or the request that carries it, comes from `flushing_by_key`."""
    return BY_KEY_START in text


def flushing_by_database(text: bytes, args: Sequence[bytes], database: int, databases: int) -> bytes:
    """Return the script with a FLUSHALL that empties only the first `databases`, or `text` if it calls none."""
    return behind(BY_DATABASE % (database, databases), text) if b"flushall" in _may_call(text, args) else text


def behind(code: bytes, text: bytes) -> bytes:
    begin = text.find(b"\n") + 1 if text.startswith(b"#!") else 0
    return text[:begin] + code + text[begin:]


def _may_call(text: bytes, args: Sequence[bytes]) -> frozenset[bytes]:
    names, has_computed_call = (_names_in if len(text) <= CACHED_BYTES else _names_in.__wrapped__)(text)
    if has_computed_call:
        names |= NAMES.intersection(word.lower() for word in args if len(word) <= NAME_BYTES)
    return names


@lru_cache(256)
def _names_in(text: bytes) -> tuple[frozenset[bytes], bool]:
    return frozenset(name.lower() for name in QUOTED_NAME.findall(text)), bool(COMPUTED_CALL.search(text))
