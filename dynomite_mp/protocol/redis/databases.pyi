NAME_MARK: bytes
"""The first bytes of every key that has a database prefix."""

def named(database: int, key: bytes) -> bytes:
    """Return the key with its database prefix, as nodes name it."""

def anchor(database: int) -> bytes:
    """Return a placeholder key that routes a request without keys to the owner of a database."""

def addressed(request: bytes, database: int) -> bytes:
    """Return the request with the database's prefix on its keys."""

def unaddressed(request: bytes) -> tuple[int, bytes]:
    """Return the request's database, and the request without key prefixes."""
