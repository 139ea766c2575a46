"""What a coordinator asks about its clients' requests, in no store's words."""

from collections.abc import Callable, Sequence
from typing import Protocol

from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.log.slices import Strings, Writes

ReadParts = tuple[Sequence[tuple[int, bytes]], Callable[[Sequence[bytes]], bytes]]
"""The group and the request of each part of a read, and the function that makes one reply of the parts' replies."""


class Commands(Protocol):
    """What a coordinator needs to know of the protocol of its clients."""

    @property
    def ok(self) -> bytes: ...
    def error(self, name: str) -> bytes: ...

    def forget(self, shards: Sequence[str]) -> bytes:
        """A request that deletes the stored positions of these shards."""

    def keys_of(self, command: bytes) -> Sequence[bytes]: ...

    def split_key(self, name: bytes) -> tuple[int, bytes]:
        """The database, and the key in it."""

    def split_read(self, command: bytes, groups: Sequence[int]) -> ReadParts | None:
        """`groups` has a number for each key. None: the read needs all its keys in one datastore."""

    def writes_stream(self, command: bytes) -> bool: ...

    def sets_deadline(self, command: bytes) -> bool:
        """Whether it changes only the deadline of one key, and leaves no write if that key is missing."""

    def may_empty(self, command: bytes) -> bool:
        """Tell whether it may remove the last element of its first key, and with that the key's deadline."""

    def for_client(self, write: Write) -> bytes:
        """Return the commands with which a client in database 0 makes this overwrite."""

    def count_words(self, command: bytes) -> int:
        """Return the number of its arguments, without parsing them. Each command of a transaction is one."""

    def may_hang(self, command: bytes) -> bool:
        """Whether it can keep a datastore busy for long, as a script can."""

    def depends_on_data(self, command: bytes) -> bool:
        """Whether two datastores may choose different writes for it, as for a pop, a condition or a script."""

    @property
    def in_order(self) -> Callable[[bytes, bool], bytes] | None:
        """Turns a read into a write that changes nothing, so that it keeps its place among a client's writes.

        With True, `keys_of` finds the read's keys in it, which a failover to another datacenter needs.
        """

    def joining(self, commands: Strings, start: int) -> int:
        """How many of the commands from `start` on may travel in one request, which costs much less than one each."""

    def blind(self, commands: Strings, now_ms: int, writes: Writes) -> int:
        """Add the writes of the first commands, while those are overwrites whose reply is OK whatever the datastore
        holds. Return how many they are. Each key gets the number of its command."""

    def answer(self, command: bytes, write: Write, protocol: int, now_ms: int) -> bytes | None:
        """The reply to a read, if that write alone decides it."""
