"""Classifies error replies: was the request executed, and may it be retried?"""

BECAUSE: bytes
"""How the refusal of a transaction begins."""
QUOTED: bytes
"""The prefix of an error that is a script's result and not a refusal, whatever its text."""

def fate(reply: bytes) -> int:
    """Return the bits of errors.Fate for a reply."""
def distinct(reply: bytes) -> bytes: ...
