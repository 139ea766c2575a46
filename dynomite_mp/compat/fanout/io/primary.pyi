from collections.abc import Container
from typing import final

@final
class Primary:
    ranks: dict[bytes, int]

    def ask_for_value(self, key: bytes, asked: Container[bytes]) -> bool: ...
