def text_of(request: bytes) -> bytes:
    """What the datastore gets for one request as it travels."""

def absolute_request(asked: bytes, now_ms: int) -> bytes:
    """Return the request with its relative expiries counted from `now_ms`."""
