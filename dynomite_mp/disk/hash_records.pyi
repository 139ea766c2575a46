from dynomite_mp.disk.records import Records

def as_whole(records: Records, row: bytes, record: bytes) -> bytes:
    """Return the row's record in the form that the helper Valkey loads: a hash becomes a DUMP payload."""

def recounted(records: Records, row: bytes) -> bytes | None:
    """Return the record of a hash with a head that counts the fields in its parts, or None if they have none."""

def write_back(records: Records, row: bytes, record: bytes) -> None:
    """Store a key as the helper Valkey has it. Of a hash, only the parts that differ change. Empty: delete it."""

def is_plain_hash(records: Records, row: bytes) -> bool:
    """Tell whether the row has a hash that the fast path can add to."""
