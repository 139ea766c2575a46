def string_in(dump: bytes) -> bytes | None:
    """Return the string in a DUMP payload, or None if the payload has another type or is invalid."""

def has_fast_path(name: str) -> bool:
    """Tell whether this command of the table can run without the helper Valkey."""
