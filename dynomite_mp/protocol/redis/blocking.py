"""Splits a blocking command into one non-blocking attempt per key, and builds the reply from an attempt's result.

    BLPOP a b 5               LPOP a     $1 x   ->   [a, x]          to take it back: LPUSH a x
    BZMPOP 5 2 a b MIN        ZMPOP 1 a MIN                          ZADD a NX score member
    BLMOVE a b LEFT LEFT 5    LMOVE a b LEFT LEFT                    nothing: b has it
    XREAD BLOCK 5 STREAMS ..  XREAD STREAMS a id                     nothing: the stream has it

The waiting is done in workers.io.commands.blocking.
"""

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.redis.replies import NULLS, array_of, elements_of, encode_reply, text_of
from dynomite_mp.protocol.redis.requests import integer_of

Words = Sequence[bytes]

NOTHING: Final = (*NULLS, b"*0\r\n")
NUMBER: Final = re.compile(rb"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?|[-+]?inf|0x[0-9a-f]{1,16}", re.IGNORECASE)
LONGEST_MS: Final = 1 << 62
SIDES: Final = {b"list": {b"left", b"right"}, b"zset": {b"min", b"max"}}
STREAM_OPTIONS: Final = {b"block": 1, b"claim": 1, b"count": 1, b"group": 2, b"noack": 0}
OF_LOST_GROUP: Final = (b"-NOGROUP", b"-WRONGTYPE")
BEFORE_REDIS_7_2: Final = re.compile(rb"redis_version:(6|7\.0)\.")  # in INFO


@dataclass(slots=True)
class Blocking:
    """One blocking request. An attempt consists of `before`, a key, `after`, and for a stream the id to read from."""

    kind: bytes
    """The TYPE of the value that the request waits for."""
    keys: Words
    timeout_s: float
    """0 means no timeout."""
    before: Words
    after: Words = ()
    ids: dict[bytes, list[bytes]] = field(default_factory=dict)
    """For each stream, one id for each time that the request names it."""
    claims_after_ms: bytes = b""
    """The value of the CLAIM option of XREADGROUP."""

    def attempt(self, *keys: bytes) -> tuple[bytes, ...]:
        """Return the non-blocking command for one key. For streams, `keys` may also be all keys."""
        if not self.ids:
            return (*self.before, *keys, *self.after)
        ids = {key: iter(self.ids[key]) for key in keys}
        streams = keys * len(self.ids[keys[0]]) if len(keys) == 1 else keys
        return (*self.before, *streams, *[next(ids[key]) for key in streams])

    def of_all_keys(self) -> tuple[bytes, ...]:
        """Return the blocking pop itself, which is one attempt for all keys when it is in a transaction."""
        name = b"B" + self.before[0]
        return (name, b"0", b"%d" % len(self.keys), *self.keys, *self.after) if self.after else (name, *self.keys, b"0")

    def rivals(self, key: bytes) -> tuple[bytes, ...]:
        """Return a grouping key: if one request of a group finds nothing at `key`, none of them does."""
        if self.is_of_group:
            return *self.before[:3], self.claims_after_ms
        return self.kind, *self.ids.get(key, ())

    @property
    def is_move(self) -> bool:
        return self.before[0] in (b"LMOVE", b"RPOPLPUSH")

    @property
    def is_pop(self) -> bool:
        """Whether its reply is the only copy of what it takes."""
        return not (self.ids or self.is_move)

    @property
    def is_of_group(self) -> bool:
        return self.before[0] == b"XREADGROUP"

    def answer(self, key: bytes, found: bytes) -> bytes:
        """Build the client's reply from the result of a successful attempt."""
        if self.before[0] in (b"LPOP", b"RPOP"):
            return array_of([encode_reply(key, 2), found])
        if self.before[0] in (b"ZPOPMIN", b"ZPOPMAX"):
            return array_of([encode_reply(key, 2), *elements_of(found)])
        return found

    def as_attempt(self, answer: bytes) -> tuple[Words, bytes]:
        """Reverse `answer`: from a datastore's reply, return the equivalent attempt and its result."""
        if self.is_move:
            return self.attempt(self.keys[0]), answer
        key, *found = elements_of(answer)
        if self.before[0] in (b"LPOP", b"RPOP"):
            return self.attempt(text_of(key)), found[0]
        return self.attempt(text_of(key)), answer if self.after else array_of(found)

    def taking_back(self, answer: bytes) -> Words:
        """Return the command that undoes a pop for a client that has gone, or () if nothing would be lost."""
        if not self.is_pop:
            return ()
        key, *found = _leaves(answer)
        if self.kind == b"zset":
            return (b"ZADD", key, b"NX", *reversed(found))
        is_left = self.after[0].lower() == b"left" if self.after else self.before[0] == b"LPOP"
        return (b"LPUSH" if is_left else b"RPUSH", key, *reversed(found))


def told_of_loss(refusal: bytes, info: bytes, kind: bytes) -> bytes:
    """Return the error for a blocked reader whose group is gone, given the replies to an attempt, INFO and TYPE."""
    if not BEFORE_REDIS_7_2.search(info):  # later versions rerun the reader's command
        return refusal
    if kind == b"+stream\r\n":
        return b"-NOGROUP the consumer group this client was blocked on no longer exists\r\n"
    return b"-UNBLOCKED the stream key no longer exists\r\n"


def _leaves(reply: bytes) -> list[bytes]:
    if reply[:1] == b"*":
        return [leaf for element in elements_of(reply) for leaf in _leaves(element)]
    return [text_of(reply) if reply[:1] == b"$" else reply[1:-2]]


def _seconds(word: bytes) -> float:
    if len(word) > 100 or not NUMBER.fullmatch(word):
        raise ProtocolError("ERR timeout is not a float or out of range")
    timeout_ms = (int(word, 16) if b"x" in word.lower() else float(word)) * 1000
    return _checked(0 if -1 <= timeout_ms < 0 else timeout_ms)  # Redis rounds up before it checks the sign


def _checked(timeout_ms: float) -> float:
    if timeout_ms < 0:
        raise ProtocolError("ERR timeout is negative")
    if timeout_ms > LONGEST_MS:
        raise ProtocolError("ERR timeout is out of range")
    return math.ceil(timeout_ms) / 1000


def _kind(words: Words) -> bytes:
    return b"zset" if words[0][1:2].lower() == b"z" else b"list"


def _pop(words: Words) -> Blocking:
    return Blocking(_kind(words), words[1:-1], _seconds(words[-1]), (words[0][1:].upper(),))


def _move(words: Words) -> Blocking:
    if not SIDES[b"list"].issuperset(map(bytes.lower, words[3:-1])):
        raise ProtocolError("ERR syntax error")
    return Blocking(b"list", words[1:2], _seconds(words[-1]), (words[0][1:].upper(),), words[2:-1])


def _pop_many(words: Words) -> Blocking:
    count = integer_of(words[2]) or 0
    if count <= 0:
        raise ProtocolError("ERR numkeys should be greater than 0")
    side, *options = [word.lower() for word in words[3 + count :]] or [b""]
    if side not in SIDES[_kind(words)] or (options and options[:-1] != [b"count"]):
        raise ProtocolError("ERR syntax error")
    if options and (integer_of(options[1]) or 0) <= 0:
        raise ProtocolError("ERR count should be greater than 0")
    before = words[0][1:].upper(), b"1"
    return Blocking(_kind(words), words[3 : 3 + count], _seconds(words[1]), before, words[3 + count :])


def stream_options(words: Words) -> tuple[dict[bytes, Words], Words]:
    """Split XREAD or XREADGROUP into its options, each with its name and values, and the rest from STREAMS on."""
    options: dict[bytes, Words] = {}
    at = 1
    while at < len(words) and (option := words[at].lower()) in STREAM_OPTIONS:
        options[option] = words[at : at + 1 + STREAM_OPTIONS[option]]
        at += 1 + STREAM_OPTIONS[option]
    return options, words[at:]


def _read(words: Words) -> Blocking | None:
    options, streams = stream_options(words)
    rest = streams[1:]
    if b"block" not in options:
        return None
    if not rest or streams[0].lower() != b"streams":
        raise ProtocolError("ERR syntax error")
    if len(rest) % 2:
        raise ProtocolError("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.")
    timeout_ms = integer_of(options.pop(b"block")[1])
    if timeout_ms is None:
        raise ProtocolError("ERR timeout is not an integer or out of range")
    group = options.pop(b"group", ())
    before = words[0].upper(), *group, *(word for option in options.values() for word in option), b"STREAMS"
    keys, ids = rest[: len(rest) // 2], dict[bytes, list[bytes]]()
    for key, place in zip(keys, rest[len(keys) :], strict=True):
        ids.setdefault(key, []).append(place)
    claim = options.get(b"claim", (b"",))[-1]
    return Blocking(b"stream", keys, _checked(timeout_ms), before, (), ids, claim)


POPS: Final[dict[str, Callable[[Words], Blocking]]] = {
    **dict.fromkeys(("blpop", "brpop", "bzpopmin", "bzpopmax"), _pop),
    **dict.fromkeys(("blmove", "brpoplpush"), _move),
    **dict.fromkeys(("blmpop", "bzmpop"), _pop_many),
}
FORMS: Final[dict[str, Callable[[Words], Blocking | None]]] = {**POPS, "xread": _read, "xreadgroup": _read}
"""The parser of each command. It returns None for a non-blocking request, or raises ProtocolError for the client."""
