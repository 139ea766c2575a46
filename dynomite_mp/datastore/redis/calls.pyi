from collections.abc import Sequence
from typing import Final, final

from dynomite_mp.protocol.log.slices import Writes

PAUSE_EVERY: Final[int]

@final
class Calls:
    """The replies, writes and messages of the commands of one transaction or script."""

    database: int
    @property
    def now_ms(self) -> int: ...
    @property
    def writes(self) -> Writes: ...
    @property
    def messages(self) -> list[Sequence[bytes]]: ...
