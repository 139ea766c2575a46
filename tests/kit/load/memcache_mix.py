"""Random commands of memcached's text and meta protocol, wrong ones among them, on few keys.

A command is bytes in which CAS stands for the id that its server has last told of its key. Whether memcached
counts within an item or makes a new one depends on which replies it has still to send, and shows: so numbers never lose
digits here, and counters are never stale.
"""

from __future__ import annotations

import base64
import random
from collections.abc import Callable

CAS = b"<cas>"
KEYS = (*(b"k%d" % number for number in range(24)), b"L" * 250, b"\x01\xfe{}\tx", b"noreply")
COUNTERS = KEYS[8:]
BINARY_KEYS = (b"a b", b"\0\r\n", b"k1")
ODD_NUMBERS = (b"-1", b"+3", b"007", b"x", b"1x", b"4294967296", b"18446744073709551616", b"-0", b"5\t", b"1.5")
ODD_LINES = (
    b"", b"x", b"GET k1", b"get", b"gat 5", b"gat x k1", b"set k1 0 0", b"set k1 0 0 1 a b", b"delete k1 1", b"mz k1",
    b"delete k1 0 x", b"incr k1", b"touch k1", b"mg", b"ms k1", b"ms k1 x", b"ms k1 -1", b"md", b"ma", b"me", b"*1",
    b"  get   k1  k2 ", b"get k1\0 k2", b"verbosity", b"verbosity x", b"verbosity 0", b"verbosity 0 noreply",
    b"cache_memlimit 1", b"cache_memlimit x", b"flush_all x", b"stats nothing", b"mn", b"mn x", b"mg k1 v v",
    b"mg k1 q q", b"md k1 q q", b"mg k1 !", b"mg k1 O" + b"o" * 40, b"mg * b", b"md * b", b"ma k1 MX", b"mg k1 Tx",
    b"mg k1" + b" v" * 20, b"md k1" + b" q" * 20, b"mg " + b"k" * 251, b"set " + b"k" * 251 + b" 0 0 1",
    b"delete " + b"k" * 251, b"incr " + b"k" * 251 + b" 1 noreply", b"set k1 0 0 -1", b"set k1 x 0 1 noreply",
    b"set k1 0 0 1\r\nabc", b"ms k1 1 q\r\nabc", b"ms k1 1 q q\r\na", b"ms k1 1 Fx\r\na", b"ms k1 1 MX\r\na",
    b"ms * 1 b\r\na", b"set k1 0 0 1 other\r\na", b"get k1\nget k2",
)  # fmt: skip


class MemcacheMix:
    """`is_one_store`: with what each datastore has of its own as well: hits, stale items and who has won."""

    def __init__(self, seed: int, *, is_one_store: bool) -> None:
        self._rng = random.Random(seed)
        self._is_one_store = is_one_store
        self._makers: dict[Callable[[bytes], bytes], float] = {
            self._retrieval: 22, self._storage: 22, self._counting: 8, self._touching: 4, self._deletion: 4,
            self._meta_get: 14, self._meta_set: 12, self._meta_delete: 3, self._meta_counting: 5,
            lambda _: self._rng.choice(ODD_LINES): 5, lambda _: b"flush_all" + self._noreply(): 0.05,
        }  # fmt: skip

    def next(self) -> tuple[bytes, bytes]:
        """A key, and a command without its last line end."""
        key = self._rng.choice(KEYS)
        return key, self._rng.choices(list(self._makers), list(self._makers.values()))[0](key)

    def _noreply(self) -> bytes:
        return b" noreply" * (self._rng.random() < 0.25)

    def _number(self, *usual: int) -> bytes:
        return self._rng.choice(ODD_NUMBERS) if self._rng.random() < 0.03 else b"%d" % self._rng.choice(usual)

    def _expiry(self) -> bytes:
        """None that ends during a run."""
        return self._rng.choice((b"0", b"0", b"0", b"9000", b"+9000", b"2592000", b"2592001", b"2000000000", b"-1"))

    def _value(self) -> bytes:
        rng = self._rng
        size = rng.choices((0, 8, 300, 40_000), (3, 30, 10, 0.3))[0]
        if rng.random() < 0.4:
            return b"%d" % rng.choice((5_000_000, 2**62))
        return rng.choice((b"END\r\n", b"v\r\n", b"v")) + rng.randbytes(size) if size else b""

    def _retrieval(self, key: bytes) -> bytes:
        name = self._rng.choice((b"get", b"get", b"gets", b"gets", b"gat ", b"gats "))
        keys = [key, *self._rng.choices(KEYS, k=self._rng.choice((0, 0, 1, 5, 30)))]
        if name.startswith(b"gat"):
            name, keys = name + self._expiry(), keys[:6]
        return b" ".join((name, *keys))

    def _storage(self, key: bytes) -> bytes:
        name = self._rng.choice((b"set", b"set", b"set", b"add", b"replace", b"append", b"prepend", b"cas", b"cas"))
        value, flags = self._value(), self._number(0, 1, 2**32 - 1)
        if flags in ODD_NUMBERS:  # what is refused with its line is read as the next one
            value = b"x"
        line = b"%b %b %b %b %d" % (name, key, flags, self._expiry(), len(value))
        return line + (b" " + CAS) * (name == b"cas") + self._noreply() + b"\r\n" + value

    def _counting(self, key: bytes) -> bytes:
        name, by = (b"incr", self._number(1, 95)) if self._rng.random() < 0.5 else (b"decr", b"7")
        return b"%b %b %b%b" % (name, key if key in COUNTERS else COUNTERS[0], by, self._noreply())

    def _touching(self, key: bytes) -> bytes:
        return b"touch %b %b%b" % (key, self._expiry(), self._noreply())

    def _deletion(self, key: bytes) -> bytes:
        return b"delete %b%b%b" % (key, self._rng.choice((b"", b"", b" 0")), self._noreply())

    def _meta(self, name: bytes, key: bytes, *flags: bytes, own: tuple[bytes, ...] = ()) -> bytes:
        rng = self._rng
        chosen = [flag for flag in (b"q", b"k", b"Oab%d" % rng.randrange(99), *flags) if rng.random() < 0.35]
        chosen += [flag for flag in own if self._is_one_store and key not in COUNTERS and rng.random() < 0.4]
        if rng.random() < 0.1 and name != b"ma":
            binary = rng.choice(BINARY_KEYS)
            echoes = self._is_one_store and b"\n" not in binary  # a bare server may break its line with that
            key, chosen = base64.b64encode(binary), [*chosen, b"b"]
            chosen = [flag for flag in chosen if CAS not in flag and (flag != b"k" or echoes)]
        elif not self._is_one_store and key in BINARY_KEYS:  # an item remembers in which form its key came
            chosen = [flag for flag in chosen if flag != b"k"]
        rng.shuffle(chosen)
        return b" ".join((name, key, *chosen))

    def _meta_get(self, key: bytes) -> bytes:
        flags = b"v", b"f", b"s", b"t", b"c", b"u", *[b"T" + self._expiry()] * (self._rng.random() < 0.3)
        return self._meta(b"mg", key, *flags, own=(b"h", b"N9000", b"R20000"))

    def _meta_set(self, key: bytes) -> bytes:
        value, mode = self._value(), b"M" + self._rng.choice((b"S", b"E", b"R", b"A", b"P"))
        line = self._meta(b"ms", key, b"F7", b"T" + self._expiry(), mode, b"c", b"C" + CAS, own=(b"I",))
        name, key, *flags = line.split(b" ")
        return b" ".join((name, key, b"%d" % len(value), *flags)) + b"\r\n" + value

    def _meta_delete(self, key: bytes) -> bytes:
        return self._meta(b"md", key, b"C" + CAS, own=(b"I", b"T9000"))

    def _meta_counting(self, key: bytes) -> bytes:
        line = self._meta(b"ma", key if key in COUNTERS else COUNTERS[1], b"v", b"c", b"t", b"D5", b"MD")
        return line + b" N9000 J5000000" * (b"q" not in line.split(b" "))  # see docs/memcached.md
