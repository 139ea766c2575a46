"""How many keys one attempt of a copy is about.

A source on a busy machine, or behind a slow way, may need longer for a whole batch than it is waited for. Asked for as
many again and again it would never be in time, and would have none left for its clients.
"""


class Portion:
    """An attempt that takes `late_s` has waited for somebody in vain."""

    def __init__(self, most: int, late_s: float) -> None:
        self._most = self.size = most
        self._late_s = late_s

    def note(self, took_s: float, has_copied: bool) -> None:
        if has_copied or took_s < self._late_s:
            self.size = min(self._most, 2 * self.size)
        else:
            self.size = max(1, self.size // 4)
