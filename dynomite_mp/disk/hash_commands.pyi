def add_deadline_reads() -> None:
    """Give HTTL and its variants a fast path. Call it only if the helper Valkey has these commands."""
