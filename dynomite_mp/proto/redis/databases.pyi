NAME_MARK: bytes
"""What every key that names its database begins with."""

def named(database: int, key: bytes) -> bytes:
    """What nodes call a key of a database."""

def anchor(database: int) -> bytes:
    """A key by which a request that has none comes to the owner of a database."""

def addressed(request: bytes, database: int) -> bytes:
    """The request with its keys as those of a database."""

def unaddressed(request: bytes) -> tuple[int, bytes]:
    """Its database, and the request as a datastore takes it."""
