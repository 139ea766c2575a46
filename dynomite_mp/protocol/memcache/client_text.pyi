def requests_in(data: bytes, step: int = 0) -> tuple[list[tuple[bytes, int]], int]:
    """Parse `data`, `step` bytes at a time. Return each request's array form and Manner, and an error code or 0."""
