"""Large values as several commands, for the copier.

Copying 200 MB in memory takes a fifth of a second, in which an io worker sends no heartbeat. So a large reply is only
sliced, a few megabytes in each turn of the event loop, and the receiving datastore joins the pieces.
"""

from collections.abc import Callable, Iterator
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.redis.requests import request

PIECE_BYTES: Final = 4 << 20
WHOLE_BYTES_MOST: Final = 8 * PIECE_BYTES  # of a DUMP that is restored with one command
RESTORE_JOINED: Final = (
    b"local dump = redis.call('GET',KEYS[1]) redis.call('UNLINK',KEYS[1]) "
    b"return redis.call('RESTORE',KEYS[1],ARGV[1],dump,'ABSTTL')"
)


def strings_in(reply: bytes, at: int = 0) -> Iterator[memoryview | None]:
    """Yield the bulk strings of RESP2 from that place on, without copying them."""
    view = memoryview(reply)
    while at < len(reply):
        start = reply.index(b"\n", at) + 1
        size = int(reply[at + 1 : start])
        yield None if size < 0 else view[start : start + size]
        at = start if size < 0 else start + size + 2


class Pieces:
    """`pause` lets the event loop take a turn."""

    def __init__(self, pause: Callable[[], Job[None]]) -> None:
        self._pause = pause
        self._copied_bytes = 0

    def of_string(self, key: bytes, value: memoryview, deadline: int) -> Job[list[bytes]]:
        commands = []
        for at in range(0, len(value) or 1, PIECE_BYTES):
            commands.append(request(b"APPEND" if at else b"SET", key, bytes(value[at : at + PIECE_BYTES])))
            self._copied_bytes += len(commands[-1])
            if self._copied_bytes >= PIECE_BYTES:
                self._copied_bytes = 0
                yield from self._pause()
        return [*commands, request(b"PEXPIREAT", key, deadline)] if deadline else commands

    def of_dump(self, key: bytes, reply: bytes, deadline: int) -> Job[list[bytes]]:
        """The key holds its own DUMP as a string meanwhile. If that cannot be restored, the key is missing."""
        (dump,) = strings_in(reply)
        assert dump is not None
        return [*(yield from self.of_string(key, dump, 0)), request(b"EVAL", RESTORE_JOINED, 1, key, deadline)]
