"""Large values of strings and hashes are stored compressed; those that Netflix' Dyno has compressed are read.

What is written is text, so `decode_responses` goes on working. A value that looks compressed is always compressed
once more, so it comes back as it was given. Commands that look into a value (APPEND, GETRANGE, STRLEN, scripts) see
what is stored.
"""

import base64
import binascii
import zlib
from typing import Any, Final

from dynomite_mp.client.calls import Call, Proceed
from dynomite_mp.client.shapes import Args

MARK: Final = b"dyno:zlib:"
GZIP: Final = b"\x1f\x8b\x08"  # Dyno's pipelines
GZIP_AS_TEXT: Final = b"H4sI"  # its strings: Base64 of gzip of Base64
HEADS: Final = (MARK, GZIP, GZIP_AS_TEXT)
VALUE_BYTES: Final = 512 << 20
VALUES: Final = {
    **dict.fromkeys(("SET", "SETNX", "GETSET"), slice(2, 3)),
    **dict.fromkeys(("SETEX", "PSETEX"), slice(3, 4)),
    **dict.fromkeys(("MSET", "MSETNX"), slice(2, None, 2)),
    **dict.fromkeys(("HSET", "HMSET", "HSETNX"), slice(3, None, 2)),
}
GIVING: Final = frozenset(
    {"GET", "GETEX", "GETDEL", "GETSET", "SET", "MGET", "HGET", "HMGET", "HVALS", "HGETALL", "HSCAN"}
)


class Compression:
    """For Redis. `encoding` is that of the client."""

    def __init__(self, threshold_bytes: int = 5120, level: int = 1, encoding: str = "utf-8") -> None:
        self._threshold_bytes = threshold_bytes
        self._level = level
        self._encoding = encoding

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        names = [call.shape_of(args).name for args, _ in call.commands]
        call.commands = [
            (self._packed(args, VALUES[name]) if name in VALUES else args, options)
            for name, (args, options) in zip(names, call.commands, strict=True)
        ]
        result = await proceed()
        pairs = zip(names, result if call.is_batch else [result], strict=True)
        results = [self._opened(one, name) if name in GIVING else one for name, one in pairs]
        return results if call.is_batch else results[0]

    def _packed(self, args: Args, places: slice) -> Args:
        words = list(args)
        words[places] = map(self._pack, words[places])
        return tuple(words)

    def _pack(self, value: Any) -> Any:
        if not isinstance(value, str | bytes | bytearray | memoryview):
            return value
        data = value.encode(self._encoding) if isinstance(value, str) else bytes(value)
        is_ambiguous = data.startswith(HEADS)
        if len(data) <= self._threshold_bytes and not is_ambiguous:
            return value
        packed = MARK + base64.b64encode(zlib.compress(data, self._level))
        return packed if is_ambiguous or len(packed) < len(data) else value

    def _opened(self, result: Any, name: str) -> Any:
        if isinstance(result, dict):
            return {field: self._opened(value, name) for field, value in result.items()}
        if name == "HSCAN" and isinstance(result, list):  # names of fields alone
            return result
        if isinstance(result, list | tuple):
            return type(result)(self._opened(one, name) for one in result)
        if isinstance(result, str) and result.startswith((MARK.decode(), GZIP_AS_TEXT.decode())):
            data = _unpacked(result.encode(self._encoding))
            return data.decode(self._encoding)
        return _unpacked(result) if isinstance(result, bytes) and result.startswith(HEADS) else result


def _unpacked(data: bytes) -> bytes:
    """What only begins like that was written by somebody else, and stays as it is."""
    try:
        if data.startswith(GZIP):
            return _inflated(data)
        if data.startswith(MARK):
            return _inflated(base64.b64decode(data[len(MARK) :], validate=True))
        return base64.b64decode(_inflated(base64.b64decode(data)), validate=True)
    except (zlib.error, binascii.Error):
        return data


def _inflated(data: bytes) -> bytes:
    inflater = zlib.decompressobj(zlib.MAX_WBITS | 32)  # by its head, zlib or gzip
    found = inflater.decompress(data, VALUE_BYTES)
    if not inflater.eof:
        raise zlib.error("cut off, or larger than a value may be")
    return found
