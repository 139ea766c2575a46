from collections.abc import Callable
from typing import final

@final
class PeerQuestions:
    """What other nodes ask of this node itself."""

    on_hear: Callable[[int, str, bytes], bool] | None
    state: bytes
    place: bytes
    """The whole reply to where this node is in the ring."""

    def connect(self, on_call: Callable[[int, str, bytes], bool] | None, first_id: int) -> None:
        """on_call(call id, address of the peer, payload); its answer comes by answer()."""
    def answer(self, call_id: int, reply: bytes) -> None:
        """`reply` is a whole one; one to a call that nobody waits for any more is dropped."""
    def expire(self) -> None:
        """Calls that the replication process leaves unanswered get an error."""
    def take_id(self) -> int:
        """For a call of this process itself."""
