"""What an error reply says of the request that it answers."""

BECAUSE: bytes
"""How the refusal of a transaction begins."""
QUOTED: bytes
"""Before an error that says nothing of its request, whatever its words."""

def fate(reply: bytes) -> int:
    """Bits of errors.Fate."""
def distinct(reply: bytes) -> bytes: ...
