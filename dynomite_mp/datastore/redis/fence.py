"""Keeps an external Redis from executing the delayed writes of a connection that a replica has replaced.

WATCH does that for transactions. A full datastore refuses those, so it gets scripts and plain commands instead.

Invariant: no delayed write changes keys behind a stored position.
- A script runs only if the datastore has the record that its connection has last seen.
- Plain commands cannot have a condition. So a script on each side of them deletes any other record, and the replica
  gets a full sync. To avoid that sync, a replica closes its older connections if its user may run CLIENT.
"""

import re
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request

# A stored position contains its record, and may have a journal too; see script_journal.py.
REQUIRE_RECORD: Final = b"""
local may_be_missing, record, stored = table.remove(ARGV), table.remove(ARGV), redis.call('GET', KEYS[2])
if stored and (record == '' or not string.find(stored, record, 1, true)) then return false end
if not stored and may_be_missing == '0' then return false end"""
DELETE_OTHER_RECORD: Final = b"""
local stored = redis.call('GET', KEYS[1])
if stored and not string.find(stored, ARGV[1], 1, true) then redis.call('DEL', KEYS[1]) end"""


class Fence:
    def __init__(self, shard: str, *, is_external: bool) -> None:
        self._name = b"dynomite-mp-log:" + shard.encode()
        self._is_external = is_external
        self._is_named = False

    def name_connection(self) -> Job[None]:
        if self._is_external and not self._is_named:
            (reply,) = yield Exchange(request(b"CLIENT", b"SETNAME", self._name), 1)
            self._is_named = not is_error(reply)

    def close_older_connections(self) -> Job[None]:
        """A replica also opens its datastore again on the same connection. CLIENT KILL skips its own caller."""
        self._is_named = False
        if not self._is_external:
            return
        (listed,) = yield Exchange(request(b"CLIENT", b"LIST"), 1)
        for number in re.findall(rb"(?m)^(?:txt:)?id=(\d+) .* name=%b " % re.escape(self._name), listed):
            yield Exchange(request(b"CLIENT", b"KILL", b"ID", number), 1)  # a refusal costs at most that sync
