"""Classifies error replies: was the request executed, and may it be retried?"""

BECAUSE: bytes
"""How the refusal of a transaction begins."""
QUOTED: bytes
"""Before an error that says nothing of its request, whatever its words."""

def fate(reply: bytes) -> int:
    """Bits of errors.Fate."""
def distinct(reply: bytes) -> bytes: ...
