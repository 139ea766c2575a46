BECAUSE: bytes
"""How the refusal of a transaction begins."""

"""What an error reply says of the request that it answers."""

def fate(reply: bytes) -> int:
    """Bits of errors.Fate."""
