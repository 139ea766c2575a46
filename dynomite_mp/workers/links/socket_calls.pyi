from typing import final

@final
class SocketCalls:
    """A batch of socket calls. Raises OSError if the kernel has no suitable io_uring, or forbids it."""

    def __init__(self) -> None: ...
