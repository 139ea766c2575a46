def text_of(request: bytes) -> bytes:
    """Return the text that the datastore gets for one request in array form."""

def absolute_request(asked: bytes, now_ms: int) -> bytes:
    """Return the request with its relative expiries counted from `now_ms`."""
