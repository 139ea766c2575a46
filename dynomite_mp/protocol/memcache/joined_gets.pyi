def as_one_line(gets: list[bytes]) -> list[bytes]:
    """Join the gets, and return the part of the joined line that belongs to each."""

def shares_of(gets: list[bytes], reply: bytes, step: int = 0) -> list[bytes]:
    """Split the reply to the joined line among the gets, as far as it reaches, feeding `step` bytes at a time."""
