def moved(request: bytes, reply: bytes) -> bytes | None:
    """The requests for each key, joined; None: not a command that moves an element."""
