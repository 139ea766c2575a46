from collections.abc import Callable, Iterable

class Snapshot:
    """One, from its first byte. `is_wanted` is asked for every key."""

    is_over: bool

    def __init__(self, is_wanted: Callable[[bytes], bool], databases: Iterable[int] = ()) -> None: ...
    def feed(self, piece: bytes) -> tuple[list[bytes], bytes]:
        """The keys that are complete by now and wanted, and one command for each of them."""
