def peeked(data: bytes) -> bytes | None:
    """Return the guessed key of the request at the start of `data`, or None."""
