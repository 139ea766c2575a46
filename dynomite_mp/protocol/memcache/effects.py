"""Computes the effect that followers get for a memcached command that the key's leader has executed.

Each datastore evicts independently, so a follower and the leader may have different items. An effect therefore never
depends on the existing item: it is a whole item, a removal, or a new expiry.

    add, replace, cas, ms       the item of the request
    append, incr, ma ..         the item as the leader has it afterwards (probes)
    touch, gat, mg, md I        the same command, without cas ids and without what only the leader may decide

Expiries in the requests are already absolute.
"""

from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.protocol.memcache.conditional_stores import MARK, is_conditional
from dynomite_mp.protocol.memcache.items import Item, item_in, line_of, put
from dynomite_mp.protocol.redis.requests import request

UNCHANGED: Final = (b"NOT_", b"EX", b"NS", b"NF", b"EN", b"CLIENT_ERROR", b"ERROR", b"-")
FAILED: Final = b"SERVER_ERROR"  # the datastore may have removed the item that it could not replace

Words = Sequence[bytes]


def effect_of(words: Words, reply: bytes) -> bytes:
    """Return the effect of a request, given its reply. Return b"" if nothing changed."""
    return EFFECTS[words[0]](words, reply) if words[0] in EFFECTS else b""


def effect_of_probe(words: Words, reply: bytes, probed: bytes, now_ms: int) -> bytes | None:
    """Return the effect from the probe's reply: b"" if nothing changed, or None if the probe failed."""
    if reply.startswith(UNCHANGED):
        return b""
    if not probed.startswith((b"VA ", b"EN")):
        return None
    is_binary = len(words) > 2 and words[2].startswith(b"m") and b"b" in _flags(words[2])
    return put(words[1], item_in(probed, now_ms // 1000), is_binary=is_binary)


def repetition_of(words: Words, reply: bytes) -> bytes:
    """Return the effect of append, incr and the like under fan-out, which has no probes: the same command.

    Only the primary can check a cas id, so the others get none.
    """
    if _is_unchanged(words, reply):
        return b""
    if reply.startswith(FAILED):
        return put(words[1], None)
    name, key, *rest = words[2][:-2].split(b" ")
    line = b" ".join((name, key, *(word for word in rest if not word.startswith((b"C", MARK))))) + b"\r\n"
    return request(*words[:2], line, *words[3:])


def _is_unchanged(words: Words, reply: bytes) -> bool:
    keeps_item = reply.startswith(FAILED) and (is_conditional(words[2]) or not words[2].startswith(b"m"))
    return keeps_item or reply.startswith(UNCHANGED)


def _flags(line: bytes, first: int = 2) -> dict[bytes, bytes]:
    return {word[:1]: word[1:] for word in line[:-2].split(b" ")[first:] if word}


def _stored(words: Words, reply: bytes) -> bytes:
    if not reply.startswith(b"STORED"):
        return b""
    flags, expiry = [word for word in words[2].split(b" ") if word][2:4]
    return put(words[1], Item(words[3][:-2], int(flags), int(expiry)))


def _meta_stored(words: Words, reply: bytes) -> bytes:
    flags = _flags(words[2], 3)
    if _is_unchanged(words, reply):
        return b""
    if reply.startswith(FAILED) or (b"I" in flags and b"C" in flags):  # the leader may hold it as stale
        return put(words[1], None)
    item = Item(words[3][:-2], int(flags.get(b"F", 0)), int(flags.get(b"T", 0)))
    return put(words[1], item, is_binary=b"b" in flags)


def _meta_deleted(words: Words, reply: bytes) -> bytes:
    flags = _flags(words[2])
    if reply.startswith(UNCHANGED) and not (reply.startswith(b"NF") and b"C" not in flags):
        return b""
    if b"I" not in flags or b"x" in flags:
        return put(words[1], None)
    return request(b"mc:md.led", words[1], line_of(b"md", words[1], *_kept(flags, b"I", b"T")))


def effect_of_meta_get(words: Words, reply: bytes, was_missing: bool | None = None) -> bytes:
    """Replicate an mg's new expiry and recache (W) flag. Followers create an item only if the leader did.

    With R, the W flag does not prove a creation. Fan-out does not know `was_missing`, so it keeps the N unless the
    reply shows a value. The N changes nothing at a replica that has the item.
    """
    if not reply.startswith((b"VA", b"HD")):
        return b""
    flags, said = _flags(words[2]), reply.partition(b"\r\n")[0].split(b" ")
    if was_missing is None:
        was_missing = said[1] == b"0" if said[0] == b"VA" else b"s" not in flags or b"s0" in said
    is_made = b"W" in said and b"X" not in said and (b"R" not in flags or was_missing)
    if b"W" not in said and b"T" not in flags:
        return b""
    kept = _kept(flags, b"T", b"N" * is_made, b"R" * (b"W" in said))
    return request(b"mc:mg.led", words[1], line_of(b"mg", words[1], *kept, is_binary=is_made and b"b" in flags))


def _kept(flags: dict[bytes, bytes], *letters: bytes) -> list[bytes]:
    """Return the flags with these letters in request order, because the order decides which expiry applies."""
    return [letter + value for letter, value in flags.items() if letter in letters]


EFFECTS: Final[dict[bytes, Callable[[Words, bytes], bytes]]] = {
    **dict.fromkeys((b"mc:add", b"mc:replace", b"mc:cas"), _stored),
    **dict.fromkeys((b"mc:gat", b"mc:gats"), lambda words, _: request(b"mc:gat", *words[1:])),
    b"mc:touch": lambda words, _: request(*words),
    b"mc:ms.led": _meta_stored,
    b"mc:md.led": _meta_deleted,
    b"mc:mg.led": effect_of_meta_get,
}
