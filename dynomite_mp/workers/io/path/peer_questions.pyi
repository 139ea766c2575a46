from collections.abc import Callable
from typing import final

@final
class PeerQuestions:
    """Serves the requests that peers address to this node itself."""

    on_hear: Callable[[int, str, bytes], bool] | None
    on_move: Callable[[bytes], None] | None
    on_mode: Callable[[bytes], bytes]
    on_behind: Callable[[], object]
    state: bytes
    place: bytes | None
    """The complete reply to DYNO PLACE: this node's position in the token ring."""

    def connect(self, on_call: Callable[[int, str, bytes], bool] | None, first_id: int) -> None:
        """on_call(call id, address of the peer, payload); its answer comes by answer()."""
    def answer(self, call_id: int, reply: bytes) -> None:
        """Send the complete reply to a call. It is dropped if nobody waits for it any more."""
    def expire(self) -> None:
        """Fail the calls that the replication process has not answered in time."""
    def take_id(self) -> int:
        """Return a new id for a call that this process makes itself."""
