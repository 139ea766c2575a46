"""The state of a stream that a follower would not get by repeating a command's effect.

    XREADGROUP .. >      [17-0]     the same, and XCLAIM key group consumer 0 17-0 TIME <the leader's> JUSTID
    XREADGROUP NOACK >   [17-0]     the same, and XCLAIM .. LASTID 17-0, which tells a merge how far it has read
    XREADGROUP .. >      nothing    XGROUP CREATECONSUMER, the first time
    XCLAIM, XAUTOCLAIM   [17-0]     XCLAIM .. TIME <the leader's>
    XADD k IDMP p i *    17-0       XADD k 17-0, and XIDMPRECORD k p i 17-0; nothing for a duplicate

The reply of XADD does not say whether it was a duplicate, so the leader remembers its recent ids. A duplicate of an id
that it does not know fails at the followers, which then reload the stream. A stream that is deleted and created again
within a millisecond repeats its ids. So if a known id follows a deletion, the entry carries the whole stream.
"""

import hashlib
import re
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import chain, pairwise
from typing import Any, Final

from dynomite_mp.protocol.log.entries import COMMAND, MODIFY, RELOAD, Write
from dynomite_mp.protocol.log.slices import Writes
from dynomite_mp.protocol.redis.blocking import NOTHING, stream_options
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import NULLS, elements_of, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

Words = list[bytes]

REMEMBERED_MOST: Final = 10_000
XADD_OPTIONS: Final = {
    **dict.fromkeys((b"nomkstream", b"keepref", b"delref", b"acked"), 0),
    **dict.fromkeys((b"maxlen", b"minid", b"limit"), 1),
}
"""Each with the number of its values."""
REPLACING: Final = frozenset({"xgroup|create", "xgroup|delconsumer", "restore", "rename", "renamenx", "copy", "move"})
"""After one of these, a consumer may have to be created again."""
COMPLETED: Final = REPLACING | {"xadd", "xreadgroup", "xclaim", "xautoclaim"}
KEEPS_STREAM: Final = re.compile(rb"$|\*\d+\r\n\$\d+\r\n(X|P?EXPIREAT|PERSIST|EXISTS)", re.IGNORECASE)


class StreamState:
    """Completes the writes of one leader. `creates_consumers`: its datastore does so when a read finds nothing."""

    def __init__(self, creates_consumers: bool) -> None:
        self._creates_consumers = creates_consumers
        self._known: OrderedDict[tuple[bytes, ...], None] = OrderedDict()  # consumers
        self._added: OrderedDict[tuple[bytes, ...], object] = OrderedDict()  # entries with IDMP, and their generations
        self._duplicates: dict[bytes, int] = {}  # the streams that got one in this transaction, and their databases
        self.generations: OrderedDict[bytes, object] = OrderedDict()
        """An identity for each stream with IDMP. It ends when the stream may have been deleted."""

    def complete(
        self, database: int, name: str, words: Words, reply: bytes, writes: list[Write], now_ms: int
    ) -> list[Write]:
        """Return all writes of a command in COMPLETED, given those of its plain effect."""
        if name in REPLACING:
            self._known.clear()
        elif name == "xadd":
            return self._of_added(database, words, reply, writes)
        elif name == "xreadgroup":
            return [*(_timed(one, now_ms) for one in writes), *self._of_read(database, words, reply, now_ms)]
        else:
            claims = [_timed(one, now_ms) for one in writes] + _of_last_id(database, words)
            return claims or self._consumer(database, *words[1:4])
        return writes

    def check_duplicates(self, written: Iterable[bytes], operations: Sequence[Writes], now_ms: int) -> bool:
        """End a transaction. Add a RELOAD for each stream whose duplicate may be new, and return whether it has."""
        duplicates, self._duplicates = self._duplicates, {}
        if self.generations.keys().isdisjoint(written) and not any(one.has_keyless for one in operations):
            return False
        for _, _, keys, command, _, deadline in chain.from_iterable(operations):
            if not keys:
                self.generations.clear()
            elif 0 < deadline <= now_ms or not KEEPS_STREAM.match(command):
                for key in keys:
                    self.generations.pop(key, None)
        reloads = [_reload(database, key) for key, database in duplicates.items() if key not in self.generations]
        if reloads:
            next(filter(len, reversed(operations))).extend(reloads)
        return bool(reloads)

    def _of_added(self, database: int, words: Words, reply: bytes, writes: list[Write]) -> list[Write]:
        at = after_options(words)
        if not writes or words[at].lower() != b"idmp":
            return writes
        record = *words[at + 1 : at + 3], text_of(reply)
        key = named(database, words[1])
        known, generation = self._added.get((key, *record)), self.generations.get(key) or object()
        _remember(self.generations, key, generation)
        _remember(self._added, (key, *record), generation)
        if known is None:
            return [*writes, _write(database, words[1], b"XIDMPRECORD", words[1], *record)]
        self._duplicates[key] = database
        return [] if known is generation else [_reload(database, key)]

    def _of_read(self, database: int, words: Words, reply: bytes, now_ms: int) -> list[Write]:
        options, (_, *rest) = stream_options(words)
        _, group, consumer = options[b"group"]
        if reply in NOTHING:
            return [one for key in rest[: len(rest) // 2] for one in self._consumer(database, key, group, consumer)]
        found, writes = elements_of(reply), []
        streams = zip(found[::2], found[1::2], strict=True) if reply[:1] == b"%" else map(elements_of, found)
        for name, listed in streams:
            # XCLAIM would drop a deleted entry from the pending list. Its fields are null. They are absent in a script
            # that uses RESP3, because a Lua table cannot end with nil.
            entries = map(elements_of, elements_of(listed))
            ids = [text_of(entry[0]) for entry in entries if len(entry) > 1 and entry[1] not in NULLS]
            is_settled = b"noack" in options and rest[len(rest) // 2 + rest.index(text_of(name))] == b">"
            claim = (b"0-0", b"LASTID", *ids[-1:]) if is_settled else (*ids, b"TIME", b"%d" % now_ms, b"JUSTID")
            if ids:
                writes.append(_write(database, text_of(name), b"XCLAIM", text_of(name), group, consumer, b"0", *claim))
        return writes

    def _consumer(self, database: int, key: bytes, group: bytes, consumer: bytes) -> list[Write]:
        """Only the first time: a write wakes the blocked readers, which would then find nothing again."""
        if not (self._creates_consumers and _is_new(self._known, (named(database, key), group, consumer))):
            return []
        return [_write(database, key, b"XGROUP", b"CREATECONSUMER", key, group, consumer)]


def with_named_content(command: bytes) -> bytes:
    """Replace IDMPAUTO in an XADD by IDMP with a digest of its fields. A datastore does not tell its own digest."""
    words = words_in(command)
    at = after_options(words)
    if words[0].lower() != b"xadd" or len(words) < at + 5 or words[at].lower() != b"idmpauto":
        return command
    fields = list(map(_sha1, words[after_options(words, at + 2) + 1 :]))
    digest = _sha1(b"".join(sorted(b"".join(fields[first : first + 2]) for first in range(0, len(fields), 2))))
    return request(*words[:at], b"IDMP", words[at + 1], digest, *words[at + 2 :])


def _sha1(text: bytes) -> bytes:
    """A script has no other digest."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def after_options(words: Words, at: int = 2) -> int:
    """Return the place of the id of an XADD, or that of IDMP or IDMPAUTO."""
    while at < len(words) and (option := words[at].lower()) in XADD_OPTIONS:
        at += 1 + XADD_OPTIONS[option] + (words[at + 1 : at + 2] in ([b"~"], [b"="]))
    return at


def _timed(write: Write, now_ms: int) -> Write:
    """Give an XCLAIM the leader's delivery time. The last of the options IDLE and TIME counts."""
    words = words_in(write[COMMAND])
    if words[0].lower() != b"xclaim":
        return write
    time_ms = now_ms
    for option, value in zip(map(bytes.lower, words[5:]), words[6:], strict=False):
        time_ms = now_ms - int(value) if option == b"idle" else int(value) if option == b"time" else time_ms
    return *write[:3], request(*words, b"TIME", time_ms if 0 <= time_ms <= now_ms else now_ms), *write[4:]


def _of_last_id(database: int, words: Words) -> list[Write]:
    """LASTID moves the group even if XCLAIM claims nothing. No entry has the id 0-0."""
    ids = [value for option, value in pairwise(words[5:]) if option.lower() == b"lastid"]
    return [_write(database, words[1], *words[:4], b"0", b"0-0", b"LASTID", ids[-1])] if ids else []


def _reload(database: int, name: bytes) -> Write:
    return RELOAD, database, (name,), b"", b"", 0


def _write(database: int, key: bytes, *words: bytes) -> Write:
    return MODIFY, database, (named(database, key),), request(*words), b"", 0


def _is_new(recent: OrderedDict[tuple[bytes, ...], None], item: tuple[bytes, ...]) -> bool:
    if item in recent:
        return False
    _remember(recent, item, None)
    return True


def _remember(recent: OrderedDict[Any, Any], item: object, value: object) -> None:
    recent[item] = value
    if len(recent) > REMEMBERED_MOST:
        recent.popitem(last=False)
