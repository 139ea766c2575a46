"""Lets `XADD key *` start each millisecond at another sequence number than 0.

The sides of a partition must choose different ids. Otherwise an id that a client holds would name the other side's
entry after the merge. No option of XADD does that, so a script tries an explicit id first.
"""

from functools import lru_cache
from typing import Final

from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_notes import one_line
from dynomite_mp.protocol.redis.transaction_commands import words_in

WORDS_MOST: Final = 7000  # Lua unpacks 8,000
NUMBERED: Final = one_line(
    b"""
local function numbered(call) return function(...)
  if tostring((...)):lower() ~= 'xadd' then return call(...) end
  local a, at, now = {...}, 3, real.pcall('time')
  while type(a[at]) == 'string' and a[at]:find('^[a-zA-Z]') do
    local has_value = ({maxlen = 1, minid = 1, limit = 1})[a[at]:lower()]
    at = at + (not has_value and 1 or (a[at + 1] == '~' or a[at + 1] == '=') and 3 or 2)
  end
  for _, sequence in ipairs(a[at] == '*' and not now.err and {'%d', '*'} or {}) do
    a[at] = ('%%s%%03d-%%s'):format(now[1], math.floor(now[2] / 1000), sequence)
    local id = real.pcall(unpack(a))
    if type(id) == 'string' then return id end
  end
  return call(...)
end end
"""
)


def for_wrapper(first: int) -> bytes:
    """Return the Lua that extends `noting` of script_probes."""
    return b" %b local plain = noting noting = function(call) return plain(numbered(call)) end " % (NUMBERED % first)


@lru_cache(16)
def _script(first: int) -> bytes:
    return b"local real = redis %b return numbered(real.pcall)(unpack(ARGV))" % (NUMBERED % first)


def numbered(command: bytes, first: int) -> bytes:
    """Return a command with the same reply as this XADD."""
    words = words_in(command)
    return (
        request(b"EVAL", _script(first), 1, words[1], *words) if b"*" in words and len(words) < WORDS_MOST else command
    )
