"""Keeps an external Redis from executing the delayed writes of a connection that a replica has replaced.

WATCH does that for transactions. A full datastore refuses those, so it gets scripts and plain commands instead.

Invariant: a connection is named before it writes without WATCH, and a replica closes all older connections of that
name at the datastore before it reads its record. That needs a user who may run CLIENT.
"""

import re

from dynomite_mp.datastore.interface import DatastoreTrouble, Exchange, Job
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request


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
            (reply,) = yield Exchange(request(b"CLIENT", b"KILL", b"ID", number), 1)
            if is_error(reply) and (yield Exchange(request(b"CLIENT", b"ID"), 1))[0] != b":%b\r\n" % number:
                raise DatastoreTrouble("its former connection is open", "allow CLIENT KILL for the datastore's user")
