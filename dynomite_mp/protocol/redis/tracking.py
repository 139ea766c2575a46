"""Parses the options of CLIENT TRACKING, with the rules and error texts of Redis."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.redis.replies import array_of, encode_reply
from dynomite_mp.protocol.redis.requests import integer_of

MODES: Final = (b"bcast", b"optin", b"optout", b"noloop")
FLAGS: Final = (b"on", b"bcast", b"optin", b"optout", b"caching-yes", b"caching-no", b"noloop", b"broken_redirect")
FOR_NEXT: Final = frozenset({b"caching-yes", b"caching-no"})
FIRST_OFF: Final = "before disabling tracking for this client, and then re-enabling it with a different mode."


@dataclass(slots=True)
class Tracking:
    flags: set[bytes] = field(default_factory=set)
    prefixes: tuple[bytes, ...] = ()
    redirect: int = -1

    @property
    def wants_next(self) -> bool:
        """Whether the keys that the client's next command reads are tracked."""
        return b"caching-yes" in self.flags or self.flags.isdisjoint((b"bcast", b"optin", b"caching-no"))

    def described(self, protocol: int) -> bytes:
        """Return the reply to CLIENT TRACKINGINFO."""
        flags = [encode_reply(flag, 2) for flag in sorted(self.flags, key=FLAGS.index) or [b"off"]]
        rest = b"".join(encode_reply(one, 2) for one in ("redirect", self.redirect, "prefixes", self.prefixes))
        head, kind = (b"%3", b"~") if protocol == 3 else (b"*6", b"*")
        return b"%b\r\n$5\r\nflags\r\n%b%b" % (head, array_of(flags, kind), rest)


def asked_for(options: Sequence[bytes], before: Tracking | None) -> Tracking:
    """Parse the options after ON. Raise ProtocolError, whose detail is the error for the client."""
    flags, redirect, words = {b"on"}, 0, iter(options)
    prefixes: list[bytes] = []
    for word in map(bytes.lower, words):
        if word in MODES:
            flags.add(word)
        elif word not in (b"prefix", b"redirect") or (value := next(words, None)) is None:
            raise ProtocolError("ERR syntax error")
        elif word == b"prefix":
            prefixes.append(value)
        elif redirect:
            raise ProtocolError("ERR A client can only redirect to a single other client")
        else:
            redirect = integer_of(value) or -1
    had, is_broadcast, both = before or Tracking(flags), b"bcast" in flags, {b"optin", b"optout"}
    ordered = tuple(sorted({*had.prefixes, *(prefixes or [b""] * is_broadcast)}))
    refusals = (
        (prefixes and not is_broadcast, "PREFIX option requires BCAST mode to be enabled"),
        (b"bcast" in flags ^ had.flags, f"You can't switch BCAST mode on/off {FIRST_OFF}"),
        (is_broadcast and flags & both, "OPTIN and OPTOUT are not compatible with BCAST"),
        (flags >= both, "You can't use both OPTIN and OPTOUT"),
        (flags | had.flags >= both, f"You can't switch OPTIN/OPTOUT mode {FIRST_OFF}"),
    )
    if why := next((text for holds, text in refusals if holds), ""):
        raise ProtocolError(f"ERR {why}")
    for shorter, longer in pairwise(ordered if prefixes else ()):
        if longer.startswith(shorter):
            first, second = (repr(one)[1:] for one in sorted((shorter, longer), key=[*prefixes, *had.prefixes].index))
            raise ProtocolError(f"ERR Prefix {first} overlaps with another prefix {second}.")
    return Tracking(flags, ordered, redirect)
