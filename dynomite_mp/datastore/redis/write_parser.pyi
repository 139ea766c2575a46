from collections.abc import Mapping
from typing import Any, final

from dynomite_mp.protocol.log.entries import Write

@final
class Parsed:
    """A write's command, divided as the merge rules need it."""

    meaning: Any
    name: bytes
    head: list[bytes]
    groups: list[list[bytes]]
    fields: list[bytes]

@final
class WriteParser:
    def __init__(self, meanings: Mapping[bytes, Any], other: Any, float_steps: Mapping[str, int]) -> None: ...
    def parsed(self, write: Write) -> Parsed: ...
    def kind(self, write: Write) -> str: ...
    def label(self, write: Write) -> str: ...
