"""ACL users: parses a Redis ACL file, and checks a user's commands, key patterns and channel patterns.

    user alice on >secret ~app:* %R~shared:* &news.* +@all -@dangerous

Key patterns are checked here, in `User.denial`. The commands that a script calls are not: see script_rights.

Invariants: one unknown rule rejects the whole file. No message quotes a rule, because it may be a password.
"""

import hashlib
import hmac
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.errors import ConfigError
from dynomite_mp.protocol.redis import patterns
from dynomite_mp.protocol.redis.categories import categories
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.databases import NAME_MARK
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.requests import request

DEFAULT: Final = b"default"
ANY: Final = b"*"
FOR_ALL: Final = frozenset({"auth", "hello", "quit", "reset"})
CHANNELS: Final = {
    **dict.fromkeys(("publish", "spublish"), slice(1, 2)),
    **dict.fromkeys(("subscribe", "ssubscribe", "psubscribe"), slice(1, None)),
    "sunsubscribe": slice(0),
}
STANDS_FOR: Final = {
    b"allkeys": b"~*",
    b"allchannels": b"&*",
    b"allcommands": b"+@all",
    b"nocommands": b"-@all",
    b"reset": b"resetpass resetkeys resetchannels off -@all",
    b"sanitize-payload": b"",  # the datastore's own user decides
    b"skip-sanitize-payload": b"",
}
WORD: Final = re.compile(rb"[^\s\0]+")  # of a line of the file
KEY_RULE: Final = re.compile(rb"(%R|%RW|%WR|)~(.*)", re.IGNORECASE)
HASH_RULE: Final = re.compile(rb"[#!][0-9a-f]{64}")
NO_KEY: Final = "this user has no permissions to access one of the keys used as arguments"
NO_CHANNEL: Final = "this user has no permissions to access one of the channels used as arguments"

Patterns = dict[bytes, re.Pattern[bytes]]


@dataclass(slots=True)
class User:
    name: bytes
    is_on: bool = False
    needs_password: bool = True
    hashes: set[bytes] = field(default_factory=set)
    commands: set[str] = field(default_factory=set)
    command_rules: list[bytes] = field(default_factory=lambda: [b"-@all"])
    readable: Patterns = field(default_factory=dict)
    writable: Patterns = field(default_factory=dict)
    channels: Patterns = field(default_factory=dict)
    may_all: bool = False
    """The user has no restrictions. This is cached, because the dispatcher checks it for every request."""

    def has_password(self, password: bytes) -> bool:
        given = _hash_of(password)
        return self.is_on and (not self.needs_password or any(hmac.compare_digest(given, one) for one in self.hashes))

    def denial(self, row: Command, words: Sequence[bytes]) -> str:
        """Check the command, its keys and its channels. Return why the request is denied, or "" if it is allowed."""
        if row.name not in self.commands and row.name not in FOR_ALL:
            return f"this user has no permissions to run the '{row.name}' command"
        if row.name in CHANNELS:
            names = words[CHANNELS[row.name]]
            if row.name == "psubscribe":  # a pattern that matches an allowed one may match more than that does
                return "" if ANY in self.channels or self.channels.keys() >= set(names) else NO_CHANNEL
            return "" if _all_match(self.channels, names) else NO_CHANNEL
        if row.key_spec == "none":
            return ""
        found = frame_keys(request(*words))
        allowed = self.writable if row.access == "write" else self.readable
        if (found.error or row.name == "migrate") and ANY not in allowed:
            return NO_KEY  # the datastore may find keys where the table does not
        if found.refusal == "sort_by_other_keys" and ANY not in self.readable:
            return NO_KEY
        is_reserved = any(key.startswith(NAME_MARK) for key in found.keys)
        return "" if _all_match(allowed, found.keys) and not is_reserved else NO_KEY

    def denied_part(self, row: Command, words: Sequence[bytes]) -> tuple[str, bytes]:
        """For a denied request, return the reason as ACL LOG names it, and the command, key or channel."""
        if row.name not in self.commands:
            return "command", row.name.encode()
        if row.name in CHANNELS:
            reason, names, allowed = "channel", list(words[CHANNELS[row.name]]), self.channels
        else:
            reason, names = "key", list(frame_keys(request(*words)).keys)
            allowed = self.writable if row.access == "write" else self.readable
        return reason, next((name for name in names if not _all_match(allowed, [name])), names[0] if names else b"")

    @property
    def flags(self) -> list[bytes]:
        return [b"on" if self.is_on else b"off", *([] if self.needs_password else [b"nopass"])]

    @property
    def key_rules(self) -> list[bytes]:
        return [(b"~" if pattern in self.writable else b"%R~") + pattern for pattern in self.readable]

    @property
    def channel_rules(self) -> list[bytes]:
        return [b"&" + pattern for pattern in self.channels]

    def line(self) -> bytes:
        """Return the user as a line of an ACL file."""
        hashes = [b"#" + one for one in sorted(self.hashes)]
        rules = *self.flags, *hashes, *self.key_rules, *self.channel_rules, *self.command_rules
        return b" ".join((b"user", self.name, *rules))

    def follow(self, rule: bytes) -> bool:
        """Apply one ACL rule. Return False if it is not a known rule."""
        word = rule.lower()
        if word in STANDS_FOR:
            return all(map(self.follow, STANDS_FOR[word].split()))
        if word in (b"on", b"off"):
            self.is_on = word == b"on"
        elif not (self._follow_password(rule) or self._follow_pattern(rule) or self._follow_command(word)):
            return False
        self.may_all = ANY in self.writable and ANY in self.channels and self.commands == categories()["all"]
        return True

    def _follow_password(self, rule: bytes) -> bool:
        if rule.lower() in (b"nopass", b"resetpass"):
            self.needs_password, self.hashes = rule.lower() == b"resetpass", set()
            return True
        if not (rule.startswith((b">", b"<")) or HASH_RULE.fullmatch(rule)):
            return False
        hashed = rule[1:] if HASH_RULE.fullmatch(rule) else _hash_of(rule[1:])
        if rule.startswith((b">", b"#")):
            self.needs_password = True
            self.hashes.add(hashed)
        else:
            self.hashes.discard(hashed)
        return True

    def _follow_pattern(self, rule: bytes) -> bool:
        if not WORD.fullmatch(rule):
            return False
        if found := KEY_RULE.fullmatch(rule):
            self.readable[found[2]] = patterns.compiled(found[2])
            if found[1].upper() != b"%R":
                self.writable[found[2]] = self.readable[found[2]]
        elif rule.startswith(b"&"):
            self.channels[rule[1:]] = patterns.compiled(rule[1:])
        elif rule.lower() == b"resetkeys":
            self.readable, self.writable = {}, {}
        elif rule.lower() == b"resetchannels":
            self.channels = {}
        else:
            return False
        return True

    def _follow_command(self, rule: bytes) -> bool:
        name = rule[1:].decode("latin-1")
        if name.startswith("@"):
            named = categories().get(name[1:])
        else:
            named = frozenset(one for one in categories()["all"] if name in (one, one.partition("|")[0]))
        if not (named and rule.startswith((b"+", b"-"))):
            return False
        self.commands = self.commands | named if rule.startswith(b"+") else self.commands - named
        self.command_rules = [rule] if name == "@all" else [*(one for one in self.command_rules if one != rule), rule]
        return True


def default_user(password: str | None, name: bytes = DEFAULT) -> User:
    """Return a user with all permissions."""
    user = User(name)
    for rule in (b"on", b">" + password.encode() if password else b"nopass", b"~*", b"&*", b"+@all"):
        user.follow(rule)
    return user


def guest_of(users: Mapping[bytes, User]) -> User | None:
    """Return the user of a client that has not authenticated, or None if clients must authenticate."""
    user = users.get(DEFAULT)
    return user if user and user.is_on and not user.needs_password else None


def users_of(text: bytes, source: str) -> dict[bytes, User]:
    """Parse an ACL file into users by name. Raise ConfigError."""
    users: dict[bytes, User] = {}
    for number, line in enumerate(text.removeprefix(b"\xef\xbb\xbf").splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if len(words) < 2 or words[0] != b"user" or words[1] in users:
            raise ConfigError(f"{source}, line {number}: not a new user", "write `user NAME RULES`, once for each")
        users[words[1]] = user = User(words[1])
        for place, rule in enumerate(words[2:], 3):
            if not user.follow(rule):
                raise ConfigError(
                    f"{source}, line {number}, word {place}: not a rule, or of an unknown command or category",
                    "correct it; selectors in parentheses, %W~ and rules for a first argument are not served",
                )
    return users


def _hash_of(password: bytes) -> bytes:
    return hashlib.sha256(password).hexdigest().encode()


def _all_match(allowed: Patterns, names: Sequence[bytes]) -> bool:
    return ANY in allowed or all(any(pattern.fullmatch(name) for pattern in allowed.values()) for name in names)
