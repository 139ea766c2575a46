def hold(steady_ns: int, wall_ns: int) -> None:
    """Freeze both clocks at these times, until the next hold() or release()."""

def release() -> None:
    """Return to the system's clocks."""
