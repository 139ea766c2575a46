from collections.abc import Sequence
from typing import NamedTuple

class DnodeFrame(NamedTuple):
    id: int
    type: int
    flags: int
    version: int
    same_dc: bool
    data: bytes
    payload: bytes
    """The payload as received: ciphertext if flags has DNODE_ENCRYPTED."""
    skipped: int

class ExtensionFields(NamedTuple):
    fields: int = 0
    clock: int = 0
    flags: int = 0
    protocol: int = 2
    timestamp: int = 0
    origin_node: int = 0
    origin_boot: int = 0
    origin_worker: int = 0
    sequence: int = 0
    conflict_class: int = 0
    epoch: int = 0
    data_set: int = 0
    version: int = 1
    run: int = 0
    contained: int = 0

class DnodeFramer:
    """Splits the byte stream of one peer connection into frames. It stops permanently at the first error."""

    @property
    def error(self) -> str | None: ...
    @property
    def consumed(self) -> int: ...
    def feed(self, data: bytes) -> list[DnodeFrame]: ...

def frame_dnode(data: bytes) -> tuple[list[DnodeFrame], int, str | None]: ...
def encode_frame(
    id: int,
    type: int,
    payload: bytes,
    *,
    flags: int = 0,
    version: int = 1,
    same_dc: bool = True,
    data: bytes = b"d",
) -> bytes: ...
def pack_extension(fields: Sequence[int]) -> bytes: ...
def unpack_extension(data: bytes) -> ExtensionFields | None: ...
def whole_request(payload: bytes) -> bool: ...
def whole_reply(payload: bytes) -> bool: ...
