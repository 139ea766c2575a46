"""Splits XREADGROUP with CLAIM (Redis 8.4) into commands that do not depend on the clock.

CLAIM also takes the pending entries that have been idle for long enough. A follower that ran the same command a moment
later could take other entries, so it gets what the leader's reply shows instead:

    entries that were pending   XCLAIM key group consumer 0 id ..
    new entries                 XREADGROUP GROUP group consumer COUNT n STREAMS key >
"""

from collections.abc import Iterator
from typing import Final

from dynomite_mp.protocol.redis.blocking import NOTHING, Words, stream_options
from dynomite_mp.protocol.redis.replies import array_of, elements_of, text_of

NEW: Final = [b":0\r\n", b":0\r\n"]
"""The idle time and delivery count of an entry that was not pending."""


def has_claim(words: Words) -> bool:
    return b"claim" in stream_options(words)[0]


def is_ambiguous(words: Words, reply: bytes) -> bool:
    """Tell whether a read with CLAIM names a stream twice. Its reply then does not show which id an entry is for."""
    options, (_, *rest) = stream_options(words)
    keys = rest[: len(rest) // 2]
    return b"claim" in options and len(set(keys)) < len(keys) and reply not in NOTHING


def steps_of(words: Words, reply: bytes) -> Iterator[tuple[Words, bytes]]:
    """Yield the commands, each with its reply, that change the streams as this request did."""
    if reply in NOTHING:
        return
    options, (_, *rest) = stream_options(words)
    ids = dict(zip(rest[: len(rest) // 2], rest[len(rest) // 2 :], strict=True))
    found = elements_of(reply)
    streams = zip(found[::2], found[1::2], strict=True) if reply[:1] == b"%" else map(elements_of, found)
    read = (b"XREADGROUP", *options[b"group"], *options.get(b"noack", ()))
    for name, listed in streams:
        key, entries = text_of(name), [elements_of(entry) for entry in elements_of(listed)]
        claimed = [entry[0] for entry in entries if entry[2:] not in ([], NEW)]
        if claimed:
            yield (b"XCLAIM", key, *options[b"group"][1:], b"0", *map(text_of, claimed)), array_of(claimed)
        if unclaimed := len(entries) - len(claimed):
            yield (*read, b"COUNT", b"%d" % unclaimed, b"STREAMS", key, ids[key]), reply
