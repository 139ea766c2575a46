def as_one_line(gets: list[bytes]) -> list[bytes]:
    """Each as it stands in the one line that they become."""

def shares_of(gets: list[bytes], reply: bytes, step: int = 0) -> list[bytes]:
    """What each of these is answered, as far as the reply to their line says; it comes `step` bytes at a time."""
