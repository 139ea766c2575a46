"""Keeps a script that runs outside the replication log from writing the log's keys.

Without `replicate_empty_tags`, a script whose keys have an empty hash tag runs at the node that was asked. No other
replica would get its writes of ordinary keys, so such a call becomes an error.
"""

from typing import Final

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.redis.commands import COMMANDS
from dynomite_mp.protocol.redis.script_guard import behind, lua_text

# One line, so that the script keeps its line numbers. Without COMMAND GETKEYS, the first argument counts as the key.
GUARD: Final = b" ".join(
    b"""
local redis = (function(real, harmless, open, close)
  local db = 0
  local function is_local(key)
    local first = key:find(open, 1, true)
    return first and key:sub(first + 1, first + 1) == close
  end
  local function refusal(name, ...)
    local lower, refused = tostring(name):lower(), {err = '%b'}
    if lower == 'select' then db = tonumber((...)) end
    if harmless:find(' ' .. lower .. ' ', 1, true) then return end
    if db ~= 0 or lower == 'move' or (lower == 'copy' and select('#', ...) > 3) then return refused end
    local keys = real.pcall('command', 'getkeys', name, ...)
    for _, key in ipairs(keys[1] and keys or {tostring((...))}) do if not is_local(key) then return refused end end
  end
  return setmetatable({
    call = function(...) local refused = refusal(...) if refused then error(refused) end return real.call(...) end,
    pcall = function(...) return refusal(...) or real.pcall(...) end}, {__index = real})
end)(redis, ' %b ', '%b', '%b') local server = redis;
""".split()
)
KEYLESS_WRITES: Final = frozenset({"flushall", "flushdb", "swapdb"})
WRITES: Final = KEYLESS_WRITES | {row.name.partition("|")[0] for row in COMMANDS if row.access == "write"}
HARMLESS: Final = " ".join(sorted({row.name.partition("|")[0] for row in COMMANDS} - WRITES)).encode()


def writing_only_local_keys(text: bytes, hash_tag: bytes) -> bytes:
    error = WIRE_ERRORS["local_script_writes"].text[1:].encode()
    return behind(GUARD % (error, HARMLESS, lua_text(hash_tag[:1]), lua_text(hash_tag[1:])), text)
