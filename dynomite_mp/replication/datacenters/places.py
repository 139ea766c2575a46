"""The place of a shard, as a part of its origins. See origins.py."""

from typing import Final

from dynomite_mp.protocol.log.entries import RESET

LOG_BITS: Final = 30


def place_of(origin: int) -> int:
    return (origin - RESET) >> LOG_BITS
