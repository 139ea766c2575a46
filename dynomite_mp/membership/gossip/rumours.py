"""The queue of updates that this node still has to gossip.

Each is sent a bounded number of times, the least sent first.

Not here: to whom and when (membership.py), what an update means (view.py).

Invariants: the queue holds at most one update per member, and a newer one replaces an older one. The exception is a
suspected member, which has one update per accuser, because accusations add up.
"""

from collections.abc import Hashable

from dynomite_mp.membership.gossip.record import Liveness, Update


class Rumours:
    """A queue of encoded updates, keyed by their subject."""

    __slots__ = ("_waiting",)

    def __init__(self) -> None:
        self._waiting: dict[Hashable, tuple[int, bytes]] = {}  # times told, encoded

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, update: Update) -> None:
        """Queue an update about a member."""
        if update.liveness is Liveness.SUSPECT:
            self._waiting.pop(update.node_id, None)
            self._waiting[update.node_id, update.by] = (0, update.encode())
        else:
            self.forget(update.node_id)
            self._waiting[update.node_id] = (0, update.encode())

    def put_text(self, place: Hashable, encoded: bytes) -> None:
        """Queue a record of Netflix Dynomite's gossip text."""
        self._waiting["text", place] = (0, encoded)

    def forget(self, node_id: int) -> None:
        waiting = self._waiting
        waiting.pop(node_id, None)
        for key in [key for key in waiting if isinstance(key, tuple) and key[0] == node_id]:
            del waiting[key]

    def take(self, room_bytes: int, times: int) -> list[bytes]:
        """Return the rumours for the next packet. Drop each rumour after it has been sent `times` times."""
        waiting = self._waiting
        if not waiting:
            return []
        keys = list(waiting)
        if len(keys) > 1:
            keys.sort(key=lambda key: waiting[key][0])  # stable: among equals the older first
        taken: list[bytes] = []
        for key in keys:
            told, encoded = waiting[key]
            if len(encoded) > room_bytes and (taken or room_bytes < FULL_ROOM_BYTES):
                continue
            taken.append(encoded)
            room_bytes -= len(encoded)
            if told + 1 >= times:
                del waiting[key]
            else:
                waiting[key] = (told + 1, encoded)
            if room_bytes < SMALLEST_BYTES:
                break
        return taken


FULL_ROOM_BYTES = 1000
"""A packet with this much room counts as empty, and takes a rumour that is too large for any packet."""
SMALLEST_BYTES = 20
