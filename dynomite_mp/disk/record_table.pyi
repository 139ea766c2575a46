def hashed(seed: bytes, key: bytes) -> bytes:
    """Return the 16-byte hash that represents a key in its row."""
