def string_in(dump: bytes) -> bytes | None:
    """Of what DUMP gives; None: it is no string, or not in order."""
