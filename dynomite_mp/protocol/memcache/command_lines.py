"""Parses any client line as memcached 1.6 does: the result is a request, or the error that memcached would return.

This is the slow path. client_text parses the common lines.

Invariant: a datastore gets only requests that it answers exactly once and of which it consumes exactly the bytes sent.
All clients share its connection, so it must never get noreply, a line that makes it close the connection, or a value
that it would parse as the next command.
"""

import base64
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.memcache.commands import Manner

KEY_MOST: Final = 250
VALUE_MOST: Final = 2**31 - 3
META_WORDS_MOST: Final = 19
LINE_MOST: Final = 2000  # memcached closes the connection if a longer line, except a get, arrives in two pieces
NUMBER: Final = re.compile(rb"\s*([+-]?)0*(\d{1,20})(\s.*)?", re.DOTALL)
SAFE_DIGITS: Final = 9  # such a number fits 31 bits
NOT_BASE64: Final = re.compile(rb"[^A-Za-z0-9+/=]")
SAY: Final = b"mc:say"
ERROR, BAD_LINE = b"ERROR", b"CLIENT_ERROR bad command line format"
BAD_EXPIRY: Final = b"CLIENT_ERROR invalid exptime argument"
LONG_OPAQUE: Final = b"CLIENT_ERROR opaque token too long"
OPAQUE_FLAG_MOST: Final = 32
"""memcached refuses a longer O flag only after an ma or mg has changed the item, and a refused write is not logged."""
PLAIN_FLAGS: Final = {b"mg": b"vftslhukOqPLb", b"ms": b"TFqOkPLb", b"md": b"qOkPLb"}
"""A meta command that has only these flags does not need the leader."""
ADMINISTRATION: Final = (b"shutdown", b"slabs", b"lru", b"lru_crawler", b"watch", b"extstore", b"refresh_certs")

Words = list[bytes]


class Reading:
    def __init__(self, words: tuple[bytes, ...], manner: Manner = Manner.STORING, data_bytes: int = 0) -> None:
        self.words = words
        """The words of the request in array form, without the value."""
        self.manner = manner
        self.data_bytes = data_bytes
        """The number of bytes that follow the line, including their own CRLF."""


def read(line: bytes) -> Reading:
    """Parse one line, which is given without its line end."""
    words = [word for word in line.partition(b"\0")[0].split(b" ") if word]
    least, most, reader = READERS.get(words[0] if words else b"", (0, 0, _unknown))
    return reader(words) if least <= len(words) <= (most or len(words)) else _said(ERROR)


def _unsigned(word: bytes) -> int | None:
    if len(word) <= SAFE_DIGITS and word.isdigit():
        return int(word)
    found = NUMBER.fullmatch(word)
    if found is None or int(found[2]) >= 2**64:
        return None
    number = int(found[1] + found[2]) % 2**64
    return None if number >= 2**63 and b"-" in word else number


def _signed(word: bytes) -> int | None:
    """Parse a signed number, truncated to 32 bits as in memcached."""
    if len(word) <= SAFE_DIGITS and word.isdigit():
        return int(word)
    found = NUMBER.fullmatch(word)
    if found is None or not -(2**63) <= (number := int(found[1] + found[2])) < 2**63:
        return None
    return (number + 2**31) % 2**32 - 2**31


def _said(reply: bytes, manner: Manner = Manner.STORING, data_bytes: int = 0) -> Reading:
    return Reading((SAY, reply + b"\r\n"), manner, data_bytes)


def _manner(words: Words, usual: Manner = Manner.STORING) -> Manner:
    return Manner.SILENT if words[-1] == b"noreply" else usual


def _keyed(words: Words, rest: bytes, data_bytes: int = 0) -> Reading:
    name, key = words[:2]
    return Reading((b"mc:" + name, key, b"%b %b %b\r\n" % (name, key, rest)), _manner(words), data_bytes)


def _unknown(words: Words) -> Reading:
    is_http = len(words) > 1 and words[-1].startswith(b"HTTP/")
    return Reading((b"mc:quit",), Manner.SILENT) if is_http else _said(ERROR)


# ---- the text protocol


def _retrieval(words: Words) -> Reading:
    name, *keys = words
    expiry: Words = []
    if name.startswith(b"gat"):
        if (seconds := _signed(keys.pop(0))) is None:
            return _said(BAD_EXPIRY)
        expiry = [b"%d" % seconds]
    if not keys or max(map(len, keys)) > KEY_MOST:
        return _said(BAD_LINE if keys else b"END")
    head = (b"mc:gat.long", name) if expiry and sum(map(len, keys)) + len(keys) > LINE_MOST else (b"mc:" + name,)
    return Reading((*head, *keys, *expiry), Manner.VALUES)


def _storage(words: Words) -> Reading:
    flags, seconds, size = _unsigned(words[2]), _signed(words[3]), _signed(words[4])
    cas = _unsigned(words[5]) if words[0] == b"cas" else 0
    if len(words[1]) > KEY_MOST or flags is None or seconds is None or size is None or cas is None:
        return _said(BAD_LINE, _manner(words))
    if not 0 <= size <= VALUE_MOST:
        return _said(BAD_LINE, _manner(words))
    rest = b"%d %d %d" % (flags % 2**32, seconds, size) + (b" %d" % cas if words[0] == b"cas" else b"")
    return _keyed(words, rest, size + 2)


def _with_number(number_of: Callable[[bytes], int | None], refusal: bytes, words: Words) -> Reading:
    if len(words[1]) > KEY_MOST:
        return _said(BAD_LINE, _manner(words))
    number = number_of(words[2])
    return _said(refusal, _manner(words)) if number is None else _keyed(words, b"%d" % number)


def _deletion(words: Words) -> Reading:
    manner = _manner(words, Manner.DELETING) if len(words) > 2 else Manner.DELETING
    if words[2:] not in ([], [b"0"], [b"noreply"], [b"0", b"noreply"]):
        return _said(BAD_LINE + b".  Usage: delete <key> [noreply]", manner)
    return _said(BAD_LINE, manner) if len(words[1]) > KEY_MOST else Reading((b"mc:delete", words[1]), manner)


def _flush(words: Words) -> Reading:
    seconds = _signed(words[1]) if words[1:] not in ([], [b"noreply"]) else 0
    if seconds is None:
        return _said(BAD_EXPIRY, _manner(words))
    return Reading((b"mc:flush_all", b"%d" % max(seconds, 0)), _manner(words))


def _setting(refusal: bytes, words: Words) -> Reading:
    number = _unsigned(words[1])
    if number is None:
        return _said(refusal, _manner(words))
    return Reading((b"mc:local", b"%b %d\r\n" % (words[0], number)), _manner(words))


def _statistics(words: Words) -> Reading:
    return Reading((b"mc:stats", *(word[:KEY_MOST] for word in words[1:4])))


# ---- the meta protocol


def _meta(words: Words) -> Reading:
    name = words[0]
    if len(words) < 2 + (name == b"ms") or len(words[1]) > KEY_MOST:
        return _said(BAD_LINE if len(words) > 1 or name == b"me" else ERROR)
    if name == b"me":
        key = _decoded(words[1]) if words[2:3] == [b"b"] else words[1]
        line = b"me %b%b\r\n" % (words[1], b" b" * (words[2:3] == [b"b"]))
        return Reading((b"mc:me", key, line)) if key and b"\n" not in key else _said(BAD_LINE)
    if len(words) > META_WORDS_MOST:
        return _said(b"CLIENT_ERROR options flags %btoo long" % (b"are " * (name == b"mg")))
    if name != b"ms":
        return _flagged(words[:2], words[2:], 0)
    size = _signed(words[2])
    if size is None or not 0 <= size <= VALUE_MOST:
        return _said(BAD_LINE)
    return _flagged([*words[:2], b"%d" % size], words[3:], size + 2)


def _flagged(head: Words, flags: Words, data_bytes: int) -> Reading:
    name, letters = head[0], bytes([flag[0] for flag in flags])
    key = _decoded(head[1]) if b"b" in letters else head[1]
    # memcached may echo a base64 key in decoded form. A key with a line end would then look like two replies.
    left_out = b"qk" if b"\n" in key and b"k" in letters else b"q"
    line = b" ".join([*head, *[_as_number(flag) for flag in flags if flag[0] not in left_out]]) + b"\r\n"
    if len(line) > LINE_MOST:
        return _said(LONG_OPAQUE, Manner.META, data_bytes)
    if max(map(letters.count, left_out)) > 1 or not key:
        why = b"duplicate flag" if key else b"error decoding key"
        why = b"invalid or duplicate flag" if name in (b"md", b"ma") else why
        return _said(b"CLIENT_ERROR " + why, Manner.META, data_bytes)
    if b"O" in letters and len(flags[letters.index(b"O")]) > OPAQUE_FLAG_MOST:
        return _said(LONG_OPAQUE, Manner.META, data_bytes)
    kind = b".led" if name in PLAIN_FLAGS and letters.translate(None, PLAIN_FLAGS[name]) else b""
    if name == b"ms" and {b"MA", b"MP"}.intersection(flags):
        kind = b".more"
    quiet = Manner.QUIET_MISS if name == b"mg" else Manner.QUIET_SUCCESS
    echo = (b"mc:echoing",) if b"k" in left_out else ()
    return Reading((*echo, b"mc:" + name + kind, key, line), quiet if b"q" in letters else Manner.META, data_bytes)


def _as_number(flag: bytes) -> bytes:
    """Normalise the number in a flag that nodes interpret (C, F, T, N)."""
    number_of = NUMBER_FLAGS.get(flag[:1])
    number = number_of(flag[1:]) if number_of else None
    return flag if number is None else b"%b%d" % (flag[:1], number)


def _decoded(word: bytes) -> bytes:
    """Decode base64, skipping other characters and stopping after the first padding. Return b"" if it is invalid."""
    text = NOT_BASE64.sub(b"", word)
    if len(text) % 4:
        return b""
    end = (text.index(b"=") // 4 + 1) * 4 if b"=" in text else len(text)
    padding = text.count(b"=", 0, end)
    whole = base64.b64decode(text[:end].replace(b"=", b"A"))
    return whole[: len(whole) - padding] if padding < 3 else b""


NUMBER_FLAGS: Final = {b"C": _unsigned, b"F": _unsigned, b"T": _signed, b"N": _signed}
READERS: Final[dict[bytes, tuple[int, int, Callable[[Words], Reading]]]] = {
    # minimum and maximum number of words (0: no limit), and the parser
    **dict.fromkeys((b"get", b"gets", b"gat", b"gats"), (2, 0, _retrieval)),
    **dict.fromkeys((b"set", b"add", b"replace", b"append", b"prepend"), (5, 6, _storage)),
    b"cas": (6, 7, _storage),
    **dict.fromkeys(
        (b"incr", b"decr"), (3, 4, partial(_with_number, _unsigned, b"CLIENT_ERROR invalid numeric delta argument"))
    ),
    b"touch": (3, 4, partial(_with_number, _signed, BAD_EXPIRY)),
    b"delete": (2, 4, _deletion),
    b"flush_all": (1, 3, _flush),
    b"verbosity": (2, 3, partial(_setting, BAD_LINE)),
    b"cache_memlimit": (2, 3, partial(_setting, ERROR)),
    b"version": (1, 0, lambda _: Reading((b"mc:local", b"version\r\n"))),
    b"stats": (1, 0, _statistics),
    b"quit": (1, 0, lambda _: Reading((b"mc:quit",), Manner.SILENT)),
    **dict.fromkeys((b"mg", b"ms", b"md", b"ma", b"me"), (1, 0, _meta)),
    b"mn": (1, 0, lambda _: Reading((b"PING",), Manner.NO_OP)),
    **dict.fromkeys(ADMINISTRATION, (1, 0, lambda _: _said(WIRE_ERRORS["datastore_administration"].text.encode()))),
}
