"""Wraps a script for a leader of the replication log. The wrapper extends that of script_notes.

    before a call   a key of the log is refused. A key that the script has not declared is probed with PTTL
    after a call    the call is noted. For a command that is not in the table, the keys that it has written are too
    at the end      the undeclared keys are appended to the stored position (datastore.redis.script_journal)

The wrapper knows the key positions of the simple commands that the text names. It asks the datastore for the others.

Invariant: a script writes no key that is neither declared nor journalled, unless the journal says UNKNOWN_KEYS.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.redis import stream_ids
from dynomite_mp.protocol.redis.commands import COMMANDS
from dynomite_mp.protocol.redis.script_guard import HIDING, lua_text
from dynomite_mp.protocol.redis.script_notes import QUOTED, name_of, one_line, wrapped

# The notes that are no calls
PROBE: Final = b"dyno:pttl"  # a key, with the reply of PTTL
WRITTEN: Final = b"dyno:written"  # the keys that the next call has written, with one of the next three values
KEYS_KNOWN, KEYS_UNKNOWN, NO_KEYS = range(3)
FORGET: Final = b"dyno:forget"  # the position key, which every replica deletes before it swaps database 0

JOURNAL_MARK: Final = b"\xc1"
"""The first byte of a stored position to which scripts may append."""
UNKNOWN_KEYS: Final = -1
"""In the journal, in place of a key's database."""

PARTIAL: Final = b"dyno:partial"  # the note of a key that a failed call may have changed
KEY_COUNTS: Final = {
    **{row.name.encode(): {"1:1:1": 1, "1:2:1": 2, "1:-1:1": -1}.get(row.key_spec) for row in COMMANDS},
    **dict.fromkeys((b"ping", b"echo", b"time", b"publish", b"spublish"), 0),
    **dict.fromkeys((b"copy", b"move"), None),  # they can write to another database
    **dict.fromkeys((b"pfadd", b"pfmerge"), None),  # they can fail after they have written
    b"getex": None,  # WRONGTYPE is noted as a missing key, because a late SET must get the expiry
}
"""How many of a command's first arguments are keys; -1: all. None: the wrapper has to look closer."""

# `with_named_content` gives the same digest as that function of datastore.redis.stream_state.
NOTING: Final = one_line(
    b"""
local counts, db, position, is_only_shard, probed, journal = {%%b}, %%d, '%%b', %%b, {}, {}
for _, key in ipairs(KEYS) do probed[key] = true end
%(hiding)b
local function use(key, is_read)
  if type(key) == 'number' then key = as_text(key) end
  if is_reserved(key) then return true end
  if is_read or type(key) ~= 'string' or probed[key] then return end
  probed[key] = true
  journal[#journal + 1] = cmsgpack.pack(db, key)
  local left = real.pcall('pttl', key)
  if type(left) == 'number' then notes[#notes + 1] = cmsgpack.pack({'%(probe)b', key}, left) end
end
local function probe_in(there, key)
  local selected = there and key and real.pcall('select', there)
  if not selected or selected.err then return end
  local here, known = db, probed
  note(selected, 'select', there)
  db, probed = tonumber(there), {}
  use(key)
  db, probed = here, known
  note(real.call('select', db), 'select', db)
end
local function other(call, ...)
  local name, a = tostring((...)):lower(), {...}
  if name == 'pfadd' or name == 'pfmerge' or name == 'getex' then
    for i = 2, name == 'pfmerge' and #a or 2 do if use(a[i]) then return refuse(call) end end
    local r = real.pcall(...)
    if type(r) ~= 'table' or not r.err then return r end
    if r.err:find('INVALIDOBJ') then notes[#notes + 1] = cmsgpack.pack({'%(partial)b', tostring(a[2])}, 0) end
    if name == 'getex' and r.err:find('WRONGTYPE') then note(false, ...) end
    return call(...)
  end
  local is_swap = name == 'swapdb' and (tonumber(a[2]) == 0 or tonumber(a[3]) == 0)
  if is_swap or name == 'flushall' or (name == 'flushdb' and db == 0) then
    if not is_only_shard then return refuse(call, ('%(shared)b'):format(name:upper())) end
  end
  if is_swap then
    if db ~= 0 then real.call('select', 0) end
    real.call('unlink', position)
    notes[#notes + 1] = cmsgpack.pack({'%(forget)b', position}, 0)
    if db ~= 0 then real.call('select', db) end
  end
  if name == 'select' then probed = {} end
  if reads[(...) or 0] or name == 'select' then return hiding(call, 1, ...) end
  if name == 'swapdb' or name == 'move' or name:sub(1, 5) == 'flush' or (name == 'copy' and #a > 4) then
    journal[#journal + 1] = cmsgpack.pack(%(unknown)d, '')
  end
  if name == 'move' then probe_in(a[3], a[2]) end
  for i = 4, name == 'copy' and #a or 0 do if tostring(a[i]):lower() == 'db' then probe_in(a[i + 1], a[3]) end end
  local keys, written, state = real.pcall('command', 'getkeysandflags', ...), {'%(written)b'}, %(known)d
  if not keys.err then
    for _, key in ipairs(keys) do
      use(key[1])
      if not (key[2][1] and key[2][1].ok == 'RO') then written[#written + 1] = key[1] end
    end
  elseif keys.err:find('no key') then state = %(none)d
  else
    state = %(guessed)d
    for i = 2, #a do use(a[i]) end
  end
  local r = hiding(call, 1, ...)
  notes[#notes + 1] = cmsgpack.pack(written, state)
  return r
end
local function with_named_content(a)
  local at, auto, digests = 3, nil, {}
  while true do
    local option = tostring(a[at]):lower()
    if option == 'maxlen' or option == 'minid' or option == 'limit' then
      at = at + ((a[at + 1] == '~' or a[at + 1] == '=') and 3 or 2)
    elseif option == 'idmpauto' then auto, at = at, at + 2
    elseif a[at] and option:find('^[a-z]') then at = at + 1
    else break end
  end
  if not auto or a[at] ~= '*' then return end
  for i = at + 1, #a do a[i] = type(a[i]) == 'number' and as_text(a[i]) or a[i] end
  for i = at + 1, #a, 2 do digests[#digests + 1] = real.sha1hex(tostring(a[i])) .. real.sha1hex(tostring(a[i + 1])) end
  table.sort(digests)
  table.insert(a, auto + 2, real.sha1hex(table.concat(digests)))
  a[auto] = 'IDMP'
  return a
end
local function noting(call) return function(...)
  local name, key, _, _, _, _, seventh = ...
  local named = seventh and tostring(name):lower() == 'xadd' and with_named_content({...})
  if named then return noting(call)(unpack(named)) end
  local count, is_read, r, is_refused = counts[name or 0], reads[name or 0]
  if count == 1 then is_refused = not probed[key or 0] and use(key, is_read)
  elseif count then
    local a = {...}
    for i = 2, count < 0 and #a or count + 1 do is_refused = is_refused or use(a[i], is_read) end
  end
  if is_refused then r = refuse(call) elseif count then r = call(...) else r = other(call, ...) end
  if not is_read then note(r, ...) end
  return r
end end
"""
) % {
    b"hiding": HIDING, b"probe": PROBE, b"forget": FORGET, b"written": WRITTEN, b"unknown": UNKNOWN_KEYS,
    b"known": KEYS_KNOWN, b"none": NO_KEYS, b"guessed": KEYS_UNKNOWN,
    b"partial": PARTIAL,
    b"shared": WIRE_ERRORS["script_needs_all_nodes"].text[1:].replace("{name}", "%%s").encode(),
}  # fmt: skip
# At the end, because a full datastore refuses APPEND as a script's first write.
JOURNALLING: Final = one_line(
    b"""
if journal[1] then
  if db ~= 0 then real.pcall('select', 0) end
  if real.pcall('getrange', position, 0, 0) == '%b' then real.pcall('append', position, table.concat(journal)) end
end
"""
) % lua_text(JOURNAL_MARK)


class Position(NamedTuple):
    """Where a shard's position is stored."""

    key: bytes
    is_only_shard: bool
    """The datastore holds no other shard, so a script may flush it."""
    first_sequence: int = 0
    """See stream_ids."""


def probing(text: bytes, database: int, position: Position) -> tuple[bytes, bytes]:
    """Return the wrapped script and its name."""
    named: Sequence[bytes] = sorted({word for word in QUOTED.findall(text) if KEY_COUNTS.get(word.lower()) is not None})
    counts = b",".join(b"%b=%d" % (word, KEY_COUNTS[word.lower()] or 0) for word in named)
    is_only_shard = b"true" if position.is_only_shard else b"false"
    numbering = stream_ids.for_wrapper(position.first_sequence) if position.first_sequence else b""
    script = wrapped(text, NOTING % (counts, database, lua_text(position.key), is_only_shard) + numbering, JOURNALLING)
    return script, name_of(script)
