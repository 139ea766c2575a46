"""The frames in which the log's messages travel.

A frame is a msgpack array: the sender, and the messages of one turn of the event loop. Each message is its index in
MESSAGES, its shard and its fields. Between datacenters a frame may be compressed with zlib.
"""

import struct
import zlib
from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.log.messages import MESSAGES, Append, Message, Requests
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.unpacking import frame_fields

SAMPLE_BYTES, COMPRESSED_SHARE_MOST = 4096, 0.85
COMPRESSED_BYTES_LEAST: Final = 128
ZLIB_MARK: Final = 0x78  # the first byte of its format; no msgpack array starts so
HEAD: Final = struct.Struct(">BI")  # of msgpack's array 32 (0xDD) and bin 32 (0xC6)
INDEX: Final = {kind: index for index, kind in enumerate(MESSAGES)}


def frame_of(sender: str, messages: Sequence[tuple[str, Message]]) -> bytes:
    return pack((sender, [(INDEX[type(message)], shard, message) for shard, message in messages]))


def pieces_of(sender: str, shard: str, append: Append) -> list[bytes]:
    """Return the frame of one message in pieces, so that its entries are not copied."""
    head = b"\x92%b\x91\x93%b%b" % (pack(sender), pack(INDEX[Append]), pack(shard))
    head += HEAD.pack(0xDD, len(append)) + b"".join(map(pack, append[:2])) + HEAD.pack(0xDD, len(append.entries))
    entries = (piece for entry in append.entries for piece in (HEAD.pack(0xC6, len(entry)), entry))
    return [head, *entries, b"".join(map(pack, append[3:]))]


def compressed(frame: bytes) -> bytes:
    """Compress a frame for a link between datacenters. A frame that does not get smaller stays as it is.

    zlib is slowest on values that are compressed or encrypted already, so a sample decides about a large frame."""
    if len(frame) >= 8 * SAMPLE_BYTES:
        sample = b"".join(frame[at : at + SAMPLE_BYTES] for at in (len(frame) // 4, 3 * len(frame) // 4))
        if len(zlib.compress(sample, 1)) > COMPRESSED_SHARE_MOST * len(sample):
            return frame
    smaller = zlib.compress(frame, 1) if len(frame) >= COMPRESSED_BYTES_LEAST else frame
    return smaller if len(smaller) < len(frame) else frame


def opened(frame: bytes | bytearray) -> tuple[str, list[tuple[str, Message]]]:
    """Return the sender of a frame, and its messages with their shards."""
    return frame_fields(zlib.decompress(frame) if frame[0] == ZLIB_MARK else frame, MESSAGES, Requests)
