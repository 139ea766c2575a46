"""Makes the append-only file of Redis 7.4 and later load hash fields correctly.

While Redis loads that file, a field counts as missing if its deadline has passed by now. HPERSIST and HSETEX FXX then
ignore it, and HINCRBY starts from zero. So a field whose deadline was later removed or extended is lost or wrong.

    HPEXPIRETIME h FIELDS 1 f   -->   a script with the same reply, which also runs HSET h f and HPEXPIREAT h f

Each entry ends with that question about all such fields (field_deadlines.py), and every replica asks it.

Invariant: the file's last writes of such a field do not depend on its earlier value or deadline.
"""

import re
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job
from dynomite_mp.datastore.redis.existing_databases import Step
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

REWRITE_CHANNEL: Final = b"__keyrewrite@0__:"
"""Gets 1 before the keyspace events of a rewrite and 0 after them, so that the node can hide those."""
REWRITE: Final = b"""#!lua flags=allow-oom
local key, deadlines = KEYS[1], {}
for at, field in ipairs(ARGV) do deadlines[at] = redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1] end
redis.pcall('PUBLISH', '%b', 1)
for at, field in ipairs(ARGV) do
  local value = deadlines[at] ~= -2 and redis.call('HGET', key, field)
  if value then redis.call('HSET', key, field, value) end
  if value and deadlines[at] > 0 then redis.call('HPEXPIREAT', key, deadlines[at], 'FIELDS', 1, field) end
end
redis.pcall('PUBLISH', '%b', 0)
return deadlines""" % (REWRITE_CHANNEL, REWRITE_CHANNEL)
MAY_REWRITE: Final = b"""local may, key = redis.acl_check_cmd, KEYS[1]
return may('HGET', key, 'f') and may('HSET', key, 'f', 1) and may('HPEXPIREAT', key, 1, 'FIELDS', 1, 'f')"""
VERSION: Final = re.compile(rb"\nredis_version:(\d+)\.(\d+)")  # Valkey reports 7.2
QUESTION: Final = re.compile(rb"\*\d+\r\n\$12\r\nHPEXPIRETIME\r\n")


def are_needed(server: bytes, persistence: bytes, *, is_external: bool) -> Job[bool]:
    """Take those sections of INFO. An external server may get an append-only file at any time."""
    version, setting = VERSION.search(server), b"\naof_enabled:" if is_external else b"\naof_enabled:1"
    if not version or (int(version[1]), int(version[2])) < (7, 4) or setting not in persistence:
        return False
    (reply,) = yield Exchange(request(b"EVAL", MAY_REWRITE, 1, RESERVED), 1)
    return reply == b":1\r\n"


def with_rewrites(steps: Sequence[Step]) -> list[Step]:
    return [(database, _rewrite(command) if QUESTION.match(command) else command) for database, command in steps]


def only_rewrites(steps: Sequence[Step]) -> list[Step]:
    return [(database, _rewrite(command)) for database, command in steps if QUESTION.match(command)]


def _rewrite(question: bytes) -> bytes:
    _, key, _, _, *fields = words_in(question)
    return request(b"EVAL", REWRITE, 1, key, *fields)
