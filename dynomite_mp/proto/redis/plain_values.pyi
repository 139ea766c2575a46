"""Converts DUMP payloads to a form that datastores of other versions accept."""

def has_ambiguous_element(dump: bytes) -> bool:
    """Whether the payload is safe only for the server version that wrote it. Raises StoreError."""

def listpack_elements(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack, with integers in decimal. Raises StoreError."""

def plain_value(dump: bytes) -> bytes | None:
    """What DUMP gives, in the form that all take; None: there is none."""

def fitted(request: bytes, refused: int) -> bytes:
    """For a datastore that has refused this version."""

def refused_version(request: bytes, reply: bytes) -> int:
    """For which a datastore has refused a value; 0: for something else."""
