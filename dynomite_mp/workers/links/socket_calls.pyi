from typing import final

@final
class SocketCalls:
    """OSError where the kernel has no io_uring that would do, or does not allow it."""

    def __init__(self) -> None: ...
