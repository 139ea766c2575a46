def requests_in(data: bytes, step: int = 0) -> tuple[list[tuple[bytes, int]], int]:
    """The whole requests as they travel, each with its Manner, and the code of the error behind them or 0; `step`: so
    many bytes come at a time."""
