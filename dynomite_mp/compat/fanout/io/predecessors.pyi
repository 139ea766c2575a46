from typing import final

@final
class Predecessors:
    def note_connected(self, address: bytes) -> None: ...
