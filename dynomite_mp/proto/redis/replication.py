"""What two datastores say to each other when one copies the other, as far as who stands between them has to know.

    datastore that copies --Follower--> commands, once it has logged in    ~~> datastore that is copied
    wanted keys, as commands <--SnapshotOffer-- its place in the stream of writes, its snapshot <~~

What it is not: it opens no connection, and does not know what a copy is for (workers.replication.catch_up).
"""

import hmac
import re
from collections.abc import Callable
from typing import Final

import hiredis

from dynomite_mp.proto.redis.databases import anchor
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.proto.redis.snapshot import Snapshot

LONE_NEWLINE: Final = re.compile(rb"(?<!\r)\n")
TAKEN: Final = re.compile(rb"\+FULLRESYNC \S+ (\d+)\r\n")
BEGINS: Final = re.compile(rb"\r\n\n*\$[^\r\n]+\r\n")
REFUSAL_BYTES: Final = 200


class Follower:
    """What a datastore says to the one that it copies: commands, and now and then a newline between them, by which it
    shows that it lives while it loads. The first ones are answered here: PING, and AUTH with the password."""

    def __init__(self, password: str) -> None:
        self._password = password.encode()
        self._parser = hiredis.Reader()
        self._before = b""  # when it is half of a line's end
        self.is_known = False
        self.is_stranger = False

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        """(what it is answered, what the other one is to hear: newlines, which it waits for, and whole commands)."""
        text, count = LONE_NEWLINE.subn(b"", self._before + data)
        self._parser.feed(text[len(self._before) :])
        self._before = b"\r" if data.endswith(b"\r") else b""
        answered, heard = b"", b"\n" * count
        while (words := self._parser.gets()) is not False:
            if self.is_known:
                heard += request(*words)
            elif words[0].upper() == b"PING":
                answered += b"+PONG\r\n"
            elif words[0].upper() == b"AUTH" and hmac.compare_digest(words[-1], self._password):
                answered += b"+OK\r\n"
                self.is_known = True
            else:
                self.is_stranger = True
                break
        return answered, heard if self.is_known else b""


class SnapshotOffer:
    """What a datastore answers to `greeting`, and then to `wish`: where its stream of writes is, then its snapshot."""

    greeting: bytes = request("REPLCONF", "capa", "eof")
    wish: bytes = request("PSYNC", "?", -1)

    def __init__(self, is_wanted: Callable[[bytes], bool], databases: int = 1) -> None:
        self._snapshot = Snapshot(is_wanted, [number for number in range(1, databases) if is_wanted(anchor(number))])
        self._said = b""  # before the snapshot
        self._is_begun = False
        self.offset: int | None = None
        self.refusal = b""

    @property
    def is_over(self) -> bool:
        return self._snapshot.is_over

    def feed(self, piece: bytes) -> tuple[list[bytes], bytes]:
        """The keys that are complete by now and wanted, and one command for each of them."""
        if self._is_begun:
            return self._snapshot.feed(piece)
        self._said += piece
        if taken := TAKEN.search(self._said):
            self.offset = int(taken[1])
        if self._said.lstrip(b"\n").startswith(b"-"):
            self.refusal = self._said[:REFUSAL_BYTES]
        begins = BEGINS.search(self._said)
        if begins is None:
            return [], b""
        self._is_begun = True
        rest, self._said = self._said[begins.end() :], b""
        return self._snapshot.feed(rest)
