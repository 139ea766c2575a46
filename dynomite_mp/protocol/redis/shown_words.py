"""Formats a request for MONITOR and the slow log: redacts its secrets, and truncates it as Redis does."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from dynomite_mp.protocol.redis.migration import migration_of

WORDS_MOST: Final = 32
WORD_BYTES: Final = 128
SECRET_SETTINGS: Final = (
    b"masteruser", b"masterauth", b"primaryuser", b"primaryauth", b"requirepass", b"tls-key-file-pass",
    b"tls-client-key-file-pass",
)  # fmt: skip


def _behind_auth(words: list[bytes]) -> Iterable[int]:
    lower = [word.lower() for word in words]
    return range(lower.index(b"auth") + 1, len(words)) if b"auth" in lower else ()


SECRETS: Final[dict[str, Callable[[list[bytes]], Iterable[int]]]] = {
    "auth": _behind_auth,
    "hello": _behind_auth,
    "migrate": lambda words: migration_of(words).secrets,
    "acl|setuser": lambda words: range(2, len(words)),
    "config|set": lambda words: (at for at in range(3, len(words), 2) if words[at - 1].lower() in SECRET_SETTINGS),
}
"""For each command, a function that returns the positions of its secrets."""


def redacted(name: str, words: list[bytes]) -> list[bytes]:
    secrets = set(SECRETS[name](words)) if name in SECRETS else set()
    return [b"(redacted)" if place in secrets else word for place, word in enumerate(words)]


def shortened(words: Sequence[bytes]) -> list[bytes]:
    """Truncate a request for the slow log."""
    if len(words) > WORDS_MOST:
        words = [*words[: WORDS_MOST - 1], b"... (%d more arguments)" % (len(words) - WORDS_MOST + 1)]
    return [
        word if len(word) <= WORD_BYTES else b"%b... (%d more bytes)" % (word[:WORD_BYTES], len(word) - WORD_BYTES)
        for word in words
    ]
