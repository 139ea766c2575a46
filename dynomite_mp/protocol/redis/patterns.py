"""Compiles Redis glob patterns for channels and keys: `*`, `?`, `[a-z]`, `[^a]` and the backslash.

Invariant: a match takes at most (pattern length * name length) steps. Once the text between two stars has matched, it
is never retried at a later position.
"""

import re
from typing import Final

PART: Final = re.compile(rb"\*+|\[\^?(?:\\.|[^\]]-.|[^\]])*+\]?|\\.|.", re.DOTALL)
MEMBER: Final = re.compile(rb"\\(.)|([^\]])-(.)|([^\]])", re.DOTALL)


def compiled(pattern: bytes) -> re.Pattern[bytes]:
    """Compile a glob pattern to a regular expression for use with fullmatch."""
    runs: list[list[bytes]] = [[]]
    for part in PART.findall(pattern):
        if part[:1] == b"*":
            runs.append([])
        else:
            runs[-1].append(b"." if part == b"?" else _class(part) if part[:1] == b"[" else re.escape(part[-1:]))
    first, *rest = (b"".join(run) for run in runs)
    middle = b"".join(b"(?>.*?%b)" % run for run in rest[:-1])
    return re.compile(first + middle + (b".*" + rest[-1] if rest else b""), re.DOTALL)


def _class(part: bytes) -> bytes:
    is_negated = part[1:2] == b"^"
    members = [b"".join(found) for found in MEMBER.findall(part, 1 + is_negated)]
    ranges = b"".join(b"\\x%02x-\\x%02x" % (min(member), max(member)) for member in members)
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" * is_negated, ranges)
