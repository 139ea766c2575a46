def text_of(request: bytes) -> bytes:
    """What the datastore gets for one request as it travels."""
