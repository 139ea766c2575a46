from collections.abc import Sequence
from typing import Any, final

class Gathered:
    """A client's request. Its coordinator passes it to Host.reply."""

    command: bytes
    token: int
    shard: int
    level: int
    protocol: int
    is_write: bool
    is_overwrite: bool

@final
class Gathering:
    """Collects the requests of a node's clients, so that many share one entry of the log."""

    def __init__(self, coordinators: Sequence[Any]) -> None: ...
    def connect(self, coordinators: Sequence[Any]) -> list[Gathered]: ...
    def add(self, request: Gathered, client: int, is_alone: bool) -> int: ...
    def note_reply(self, request: Gathered, now_ns: int) -> None: ...
    def is_waiting(self) -> bool: ...
    def awaits_clients(self) -> bool: ...
    def hand_over(self, now_ns: int) -> bool: ...
