from collections.abc import Sequence

def request_of(args: Sequence[str | bytes | int]) -> bytes:
    """Encode a request with these arguments. For tests and the slow path."""
