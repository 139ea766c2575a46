"""Parses MIGRATE host port key database timeout [COPY] [REPLACE] [AUTH word | AUTH2 user word] [KEYS key..]."""

from collections.abc import Sequence
from typing import Final, NamedTuple

OPTIONS_AT: Final = 6
SECRETS: Final = {b"auth": 1, b"auth2": 2}


class Migration(NamedTuple):
    keys: Sequence[bytes]
    is_copy: bool
    secrets: list[int]
    """The positions of the user name and password among the words."""


def migration_of(words: Sequence[bytes]) -> Migration:
    """Parse the words of MIGRATE. An unknown option is left for the datastore to refuse."""
    is_copy, at = False, OPTIONS_AT
    secrets: list[int] = []
    while at < len(words) and (word := words[at].lower()) != b"keys":
        is_copy |= word == b"copy"
        secrets += range(at + 1, at + 1 + SECRETS.get(word, 0))
        at += 1 + SECRETS.get(word, 0)
    return Migration(words[at + 1 :] or words[3:4], is_copy, secrets)


def as_copy(words: Sequence[bytes]) -> list[bytes]:
    return [*words[:OPTIONS_AT], b"COPY", *words[OPTIONS_AT:]]
