from typing import Any

from dynomite_mp.protocol.log.entries import Entry
from dynomite_mp.protocol.log.slices import Strings

def strings_in(packed: bytes) -> Strings: ...
def sliced_entry(packed: bytes, kind: type[Entry]) -> Entry: ...
def frame_fields(
    frame: bytes | bytearray, kinds: tuple[Any, ...], requests_kind: Any
) -> tuple[str, list[tuple[str, Any]]]: ...
