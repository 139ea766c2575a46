from collections.abc import Sequence

def request_of(args: Sequence[str | bytes | int]) -> bytes:
    """The bytes of a request with these arguments; for tests and the cold side."""
