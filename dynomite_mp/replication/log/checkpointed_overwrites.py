"""Keeps the times of the overwrites that a datastore has executed, and that its log does not have.

    a transaction --> Record.overwrites --> LocalCopy.unlogged --> the reply of the operation that checkpoints the keys

Invariant: a checkpointed value comes with the times of its overwrites, so an older SET from an outbox loses to them.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import AT_QUORUM, OVERWRITE, RESERVED, Entry, Operation, unpack
from dynomite_mp.protocol.log.packing import pack

Overwritten = tuple[int, int, bool, Sequence[bytes]]
"""An operation's origin and timestamp, whether it is blind, and the keys that it has overwritten."""
BLIND_REPLY: Final = b""
"""The stored reply of a blind overwrite."""
PREFIX: Final = RESERVED + b"overwrites:"


def as_reply(overwrites: Sequence[Overwritten]) -> bytes | None:
    return PREFIX + pack(overwrites) if overwrites else None


def in_reply(reply: bytes | None) -> list[Overwritten]:
    return list(unpack(reply.removeprefix(PREFIX))) if reply is not None and reply.startswith(PREFIX) else []


def last_of_each_key(overwrites: Iterable[Overwritten]) -> list[Overwritten]:
    last = {key: (origin, timestamp, is_blind) for origin, timestamp, is_blind, keys in overwrites for key in keys}
    return [(*own, (key,)) for key, own in last.items()]


def checkpointed_in(entry: Entry) -> list[Operation]:
    """Return the overwrites behind an entry's checkpointed values, as operations whose writes have no commands."""
    replies = [reply for origin, _, _, reply, _, _ in entry.operations[:1] if not origin]
    return [_as_operation(*one) for reply in replies for one in in_reply(reply)]


def _as_operation(origin: int, timestamp: int, is_blind: bool, keys: Sequence[bytes]) -> Operation:
    writes = [(OVERWRITE, 0, (key,), b"", b"", 0) for key in keys]
    return origin, 0, timestamp, BLIND_REPLY if is_blind else None, writes, AT_QUORUM
