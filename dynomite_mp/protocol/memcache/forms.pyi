def text_of(request: bytes) -> bytes:
    """Return the text that the datastore gets for one request in array form."""

def absolute_request(asked: bytes, now_ms: int) -> bytes:
    """Return the request with its relative expiries counted from `now_ms`."""

def relative_request(asked: bytes, now_ms: int, ahead_s: int = 0) -> bytes:
    """Return the request with each expiry of the next 30 days as seconds from now.

    memcached reads the wall clock only when it starts, so it misreads a Unix time after the clock has been corrected.
    """
