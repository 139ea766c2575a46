def string_in(dump: bytes) -> bytes | None:
    """Return the string in a DUMP payload, or None if the payload has another type or is invalid."""
