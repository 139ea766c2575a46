from typing import Any, final

def compile_constructors(*kinds: type[tuple[Any, ...]]) -> None: ...

@final
class Request:
    """A request to a leader. It is encoded as the array of these fields."""

    number: int
    kind: int
    level: int
    protocol: int
    """The client's protocol version. REMOTE has the number of the entry that was sent before it, or 0. BLIND has the
    uncertainty of its timestamp."""
    payload: Any
    since: int
    """The highest sequence number that its sender knew to be committed."""
    timestamp: int
    """Only of BLIND and REMOTE."""
    def __init__(
        self, number: int, kind: int, level: int, protocol: int, payload: Any, since: int, timestamp: int
    ) -> None: ...

@final
class Asked:
    """A request, with the node that has sent it and its origin."""

    sender: str
    origin: int
    request: Request
    def __init__(self, sender: str, origin: int, request: Request) -> None: ...
