def hashed(seed: bytes, key: bytes) -> bytes:
    """The 16 bytes that stand for a key in its row."""
