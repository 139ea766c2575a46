"""Finds the typing mistake behind a YAML error. The parser reports only where it gave up, in its own terms.

    find_slip(text, noticed) --> Slip: the line and what to write instead, or None if the mistake is not a known one

This is not a second parser. It sees only files that YAML refuses, or reads as one long string.
"""

import re
from collections.abc import Container
from dataclasses import dataclass
from typing import Final

from dynomite_mp.config.settings import SETTINGS

EMPTY: Final = "the file is empty; `dynomite-mp conf describe` prints one to begin with"
_NO_COLON: Final = re.compile(r"\s*([a-z_]+)[ \t]+([^\s:#][^:#]*)$")
_NO_SPACE: Final = re.compile(r"\s*(?:([a-z_]+):|-(?!--))\S")
_OPEN_QUOTE: Final = re.compile(r"""\s*(?:[a-z_]+:|-)\s+(["'])(?!.*\1)""")
_BRACKETS: Final = re.compile(r"\s*(?:[a-z_]+:|-)\s+(\[[0-9a-fA-F:.]*\]:\S+)")


@dataclass(frozen=True, slots=True)
class Slip:
    line: int  # from 1
    remedy: str


def find_slip(text: bytes, noticed: int, keys: Container[str]) -> Slip | None:
    """Return the last known mistake up to the line after `noticed`, where the parser gave up.

    `keys` are the valid keys of a configuration.
    """
    lines = text.decode(errors="replace").splitlines()
    for number in range(min(noticed + 1, len(lines)), 0, -1):
        remedy = _remedy(lines[number - 1], keys)
        if remedy:
            return Slip(number, remedy)
    return None


def _remedy(line: str, keys: Container[str]) -> str:
    if line.lstrip(" ").startswith("\t"):
        return "a tab indents this line; use spaces"
    if line.lstrip().startswith("#"):
        return ""
    if (found := _NO_COLON.fullmatch(line.rstrip())) and found[1] in keys:
        return f"a colon is missing: `{found[1]}: {'...' if _is_secret(line) else found[2]}`"
    if (found := _NO_SPACE.match(line)) and (found[1] is None or found[1] in keys):
        return f"a space is missing after `{found[0].strip()[:-1]}`"
    if found := _BRACKETS.match(line):
        return "put quotes around the value" if _is_secret(line) else f'put quotes around it: "{found[1]}"'
    if found := _OPEN_QUOTE.match(line):
        return f"the {found[1]} in this line is not closed"
    return ""


def _is_secret(line: str) -> bool:
    key = re.split(r"[\s:]", line.strip())[0]
    return key in SETTINGS and SETTINGS[key].secret


def foreign_byte(text: bytes) -> Slip | None:
    """Return the first byte that is not UTF-8 as a Slip, or None."""
    try:
        text.decode()
    except UnicodeDecodeError as error:
        line = text.count(b"\n", 0, error.start) + 1
        return Slip(line, f"byte 0x{text[error.start]:02x} is not UTF-8; save the file as UTF-8")
    return None
