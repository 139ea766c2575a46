"""memcached's commands as writes of the log, and what a coordinator needs to know of them.

The command of a write is a request in the form that nodes use (protocol.memcache.commands). Applying it twice is
harmless, and it never builds on the value that a follower has:

    kind       client's command               command of the write           fifth field
    OVERWRITE  set, delete; plain ms and md   the same, or a deletion
    CREATE     add, also by ms or ma          the whole item
    MODIFY     cas, replace, append, ..       the whole item, or a deletion
    MODIFY     incr, decr, ma                 the whole item                 the increment, for a merge
    MODIFY     append that a merge repeats    a read; the last: the item     the append
    MODIFY     touch, gat; mg with T, N or R  the same for one key           HIT: a follower reloads a missing item
    MODIFY     md with I                      the same
    MODIFY     any write that finds no item   `miss`, a deletion
    EXPECT     add that finds an item         the whole item, as an add, and its stale mark
    OVERWRITE  flush_all                      FLUSH; the write has no key    after a merge: what it keeps
"""

import re
from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.client_commands import ReadParts
from dynomite_mp.datastore.memcached.transactions import position_keys
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    DEADLINE,
    EXPECTED,
    KEYS,
    KIND,
    MODIFY,
    OVERWRITE,
    RESERVED,
    Write,
)
from dynomite_mp.protocol.log.slices import Strings, Writes
from dynomite_mp.protocol.memcache.forms import absolute_request, text_of
from dynomite_mp.protocol.memcache.items import EXPIRY_MOST, Item, line_of, put
from dynomite_mp.protocol.redis.replies import OK_LINE, error_line
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

Words = list[bytes]

HIT: Final = b"HD"
END: Final = b"END\r\n"
FLUSH: Final = request(b"mc:flush_all", b"0")
FLUSH_START: Final = FLUSH.removesuffix(b"$1\r\n0\r\n")
"""A delayed flush has another argument: see DelayedFlush.command."""
BLIND_BYTES_MOST: Final = 256 << 10
"""A leader whose memcached may refuse an item of this size reports itself as full, which stops blind writes."""
OVERWRITES: Final = frozenset({b"mc:set", b"mc:ms", b"mc:put", b"mc:delete", b"mc:md"})
MARKS: Final = frozenset({b"mc:touch", b"mc:mg.led", b"mc:md.led"})
"""In a write, these change an item's expiry or its stale mark, and leave its value alone."""
APPENDING: Final = b"mc:ms.more"
APPENDING_START: Final = b"*4\r\n$10\r\nmc:ms.more\r\n"
NOTED_INCREMENT: Final = re.compile(rb" O([IDAP])(\d+)\r\n")
ADDED_PART: Final = re.compile(rb" O([AP])(\d+)\r\n")
SET_LINE: Final = re.compile(rb"set +[^ ]+ +(\d+) +(\d+) +\d+ *\r\n")
META_SET_LINE: Final = re.compile(rb"ms [^ ]+ \d+((?: F\d{1,9})?(?: T\d{1,10})?|(?: T\d{1,10} F\d{1,9}))(?: b)?\r\n")


def keys_in(words: Words) -> Words:
    name = words[0]
    if name in (b"mc:get", b"mc:gets"):
        return words[1:]
    return words[1:-1] if name in (b"mc:gat", b"mc:gats") else words[1:2]


def flags_in(words: Words) -> Words:
    """Return the flags of a meta command, and none for any other command."""
    line = words[2] if len(words) > 2 else b""
    return line[:-2].split(b" ")[2:] if line.startswith(b"m") else []


def stored_item(words: Words) -> Item | None:
    """Return the item of a set whose reply cannot be an error or carry flags, and None for any other request."""
    if len(words) != 4 or not words[3].endswith(b"\r\n"):
        return None
    if found := SET_LINE.fullmatch(words[2]):
        flags, expiry = int(found[1]), int(found[2])
    elif found := META_SET_LINE.fullmatch(words[2]):
        numbers = {flag[:1]: int(flag[1:]) for flag in found[1].split()}
        flags, expiry = numbers.get(b"F", 0), numbers.get(b"T", 0)
    else:
        return None
    return Item(words[3][:-2], flags, expiry) if expiry <= EXPIRY_MOST else None


def deletion(key: bytes) -> bytes:
    return put(key, None)


def miss(key: bytes) -> Write:
    """Return the write of a command that has found no item. It deletes the item wherever it has not been evicted."""
    return MODIFY, 0, (key,), request(b"mc:md", key, line_of(b"md", key)), b"", 0


def missed_change(key: bytes) -> Write:
    """Return the miss of a command that would have changed or ended the value. A renewal does not undo this one."""
    return MODIFY, 0, (key,), request(b"mc:md", key, line_of(b"md", key, b"Ochange")), b"", 0


def missed_replacement(key: bytes) -> Write:
    """Return the miss of a replace or cas. Not even an increment or append of the old value undoes this one."""
    return MODIFY, 0, (key,), request(b"mc:md", key, line_of(b"md", key, b"Oreplace")), b"", 0


def missed_touch(expiry: bytes, key: bytes) -> Write:
    """Return the miss of a command with a new expiry time. A set that it has overtaken gets that time."""
    return MODIFY, 0, (key,), request(b"mc:md", key, line_of(b"md", key, b"OT%d" % int(expiry))), b"", 0


def as_intended(write: Write) -> Write:
    """Return the touch that a `missed_touch` stands for, and any other write as it is."""
    flags = flags_in(words_in(write[COMMAND])) if is_miss(write) else []
    if not (flags and flags[0].startswith(b"OT")):
        return write
    (key,) = write[KEYS]
    return MODIFY, 0, (key,), request(b"mc:mg.led", key, line_of(b"mg", key, flags[0][1:])), b"", 0


def with_added_part(effect: bytes, words: Words) -> bytes:
    """Note in the whole item of an append or prepend which bytes are new. Older nodes ignore that opaque token."""
    name, key, *item = words_in(effect)
    flags = {flag[:1]: flag[1:] for flag in flags_in(words)}
    mode = {b"mc:append": b"A", b"mc:prepend": b"P"}.get(words[0]) or flags.get(b"M")
    if not item or mode not in (b"A", b"P") or b"C" in flags:
        return effect
    return request(name, key, b"%b O%b%d\r\n" % (item[0][:-2], mode, len(words[3]) - 2), item[1])


def with_increment(effect: bytes, words: Words) -> bytes:
    """Note in the item that an ma has created what it would have done to an existing one, as `with_added_part` does."""
    name, key, line, value = words_in(effect)
    flags = {flag[:1]: flag[1:] for flag in flags_in(words)}
    mode, delta = b"D" if flags.get(b"M") in (b"D", b"-") else b"I", flags.get(b"D", b"1")
    if b"C" in flags or not delta.isdigit():
        return effect
    return request(name, key, b"%b O%b%d\r\n" % (line[:-2], mode, int(delta)), value)


def without_increment(command: bytes) -> tuple[bytes, bytes]:
    """Return the plain command of a CREATE, and its noted increment, append or prepend, if any."""
    name, key, *item = words_in(command)
    if not (item and (noted := NOTED_INCREMENT.search(item[0]))):
        return command, b""
    plain = request(name, key, item[0][: noted.start()] + b"\r\n", item[1])
    if noted[1] in b"AP":
        return plain, request(APPENDING, key, line_of(b"ms", key, noted[2], b"M" + noted[1]), item[1])
    return plain, request(b"mc:ma", key, line_of(b"ma", key, b"M%b D%b" % noted.groups()))


def repetition_in(write: Write) -> bytes:
    """Return the increment, append or prepend with which a merge repeats the write on another value, if any."""
    if write[EXPECTED] or write[KIND] == CREATE or not write[COMMAND].startswith(b"*4\r\n$6\r\nmc:put"):
        return write[EXPECTED]
    _, key, line, value = words_in(write[COMMAND])
    if not (added := ADDED_PART.search(line)):
        return b""
    part = value[-2 - int(added[2]) :] if added[1] == b"A" else value[: int(added[2])] + b"\r\n"
    return request(APPENDING, key, line_of(b"ms", key, added[2], b"M" + added[1]), part)


def flushed_miss(key: bytes) -> bytes:
    """Return the command of a miss which says that a flush has undone this side's writes of the key."""
    return request(b"mc:md", key, line_of(b"md", key, b"Oflush"))


def is_miss(write: Write) -> bool:
    """The writes of clients' own deletions have the form of `deletion`."""
    return write[COMMAND].startswith(b"*3\r\n$5\r\nmc:md\r\n")


def addition(command: bytes) -> bytes | None:
    """Return a request that stores the item of a `put` only if there is none. Return None for a deletion."""
    name, key, *item = words_in(command)
    return request(b"mc:ms.led", key, item[0][:-2] + b" ME\r\n", item[1]) if name == b"mc:put" else None


class MemcacheCommands:
    """See datastore.client_commands.Commands. The client's node gives `ok` and the errors memcached's form."""

    ok = OK_LINE

    def error(self, name: str) -> bytes:
        return error_line(name)

    def forget(self, shards: Sequence[str]) -> bytes:
        return b"".join(line_of(b"md", key) for shard in shards for key in position_keys(shard))

    def keys_of(self, command: bytes) -> Sequence[bytes]:
        return keys_in(words_in(command))

    def split_key(self, name: bytes) -> tuple[int, bytes]:
        return 0, name

    def sets_deadline(self, command: bytes) -> bool:
        return False

    def may_empty(self, command: bytes) -> bool:
        return False

    def split_read(self, command: bytes, groups: Sequence[int]) -> ReadParts | None:
        """Each run of keys with the same group is one part, which keeps their order. A failed part counts as misses."""
        name, *keys = words_in(command)
        if name not in (b"mc:get", b"mc:gets"):
            return None
        runs = groupby(zip(groups, keys, strict=True), itemgetter(0))
        parts = [(group, request(name, *(key for _, key in run))) for group, run in runs]
        return parts, lambda replies: b"".join(one[: -len(END)] for one in replies if one.endswith(END)) + END

    def for_client(self, write: Write) -> bytes:
        return text_of(write[COMMAND])

    def count_words(self, command: bytes) -> int:
        return 1  # a write has one key

    def may_hang(self, command: bytes) -> bool:
        return False

    def depends_on_data(self, command: bytes) -> bool:
        """A merge may drop an item's write anyway, so an error would not make the result exact."""
        return False

    in_order = None

    def joining(self, commands: Strings, start: int) -> int:
        return 0

    def writes_stream(self, command: bytes) -> bool:
        return False

    def blind(self, commands: Strings, now_ms: int, writes: Writes) -> int:
        for at in range(len(commands)):
            if (write := self._blind(commands.string(at), now_ms)) is None:
                return at
            writes.append(write, commands.number(at))
        return len(commands)

    def _blind(self, command: bytes, now_ms: int) -> Write | None:
        if len(command) > BLIND_BYTES_MOST or not command.startswith((b"*4\r\n$6\r\nmc:set", b"*4\r\n$5\r\nmc:ms")):
            return None
        command = absolute_request(command, now_ms)
        words = words_in(command)
        item = stored_item(words)
        if item is None or words[1].startswith(RESERVED):
            return None
        return OVERWRITE, 0, (words[1],), command, b"", item.expiry * 1000

    def answer(self, command: bytes, write: Write, protocol: int, now_ms: int) -> bytes | None:
        key = write[KEYS][0]
        item = stored_item(words_in(write[COMMAND])) if words_in(command) == [b"mc:get", key] else None
        if item is None:
            return None
        if 0 < write[DEADLINE] <= now_ms:
            return b"END\r\n"
        return b"VALUE %b %d %d\r\n%b\r\nEND\r\n" % (key, item.flags, len(item.value), item.value)
