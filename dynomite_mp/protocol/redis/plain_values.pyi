"""Converts DUMP payloads to a form that datastores of other versions accept."""

def has_ambiguous_element(dump: bytes) -> bool:
    """Whether the payload is safe only for the server version that wrote it. Raises StoreError."""

def listpack_elements(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack, with integers in decimal. Raises StoreError."""

def plain_value(dump: bytes, keeps_counters: bool = False) -> bytes | None:
    """Return the portable form of a DUMP payload, or None if it has none.

    With `keeps_counters`, a stream keeps `entries-added` and the `lag` of its groups, and needs Redis 7.0 or later.
    """

def fitted(request: bytes, refused: int) -> bytes:
    """Return the request rewritten for a datastore that has refused this DUMP version."""

def refused_version(request: bytes, reply: bytes) -> int:
    """Return the DUMP version for which the datastore refused the request, or 0 for any other reply."""
