REPEATABLE: tuple[int, ...]

class MissedWrite:
    def __init__(self, payload: bytes, at_ms: int, data_store: int = 0) -> None: ...
    @property
    def at_ms(self) -> int: ...
    @property
    def timestamp(self) -> int: ...
    @property
    def is_overwrite(self) -> bool:
        """What the key was before does not matter; it may come any number of times."""
    @property
    def request(self) -> bytes: ...
    @property
    def extension(self) -> bytes: ...
    @property
    def keys(self) -> tuple[bytes, ...]:
        """Empty for a command that names none, FLUSHALL for example."""
    @property
    def name(self) -> bytes:
        """Of writes of one name only the newest counts; empty for a write that names no key."""
    @property
    def is_resent(self) -> bool:
        """Else its keys are copied, if it names any."""
    def is_newer(self, other: MissedWrite) -> bool:
        """Whether it, and not one of the same name, is to be sent."""
