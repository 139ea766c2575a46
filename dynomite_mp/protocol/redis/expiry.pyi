def absolute(request: bytes, now_ms: int) -> bytes:
    """Return the request with its expiry made absolute, or unchanged if it has no relative expiry."""
