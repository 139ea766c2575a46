from dynomite_mp.disk.records import Records

def string_in(dump: bytes) -> bytes | None:
    """Return the string in a DUMP payload, or None if the payload has another type or is invalid."""

def has_fast_path(name: str) -> bool:
    """Tell whether this command of the table can run without the helper Valkey."""

def plain_reply(records: Records, database: int, frame: bytes) -> bytes | None:
    """Execute a request on the records, and return its RESP2 reply. Return None if it needs the helper Valkey."""
