"""How a shard's log names the logs of other datacenters among its origins.

Each log is an origin in every other datacenter, and its entries are numbered by epoch and sequence number. So a
receiver's position is stored, replicated and rolled back with its data, like that of any other origin.

    origin       the highest merged number of that log
    origin + 1   the state of the last sync from that log
    RESET        a random number, drawn when this shard has lost its data; its log is another origin from then on
"""

import zlib
from collections.abc import Mapping
from enum import IntEnum
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import HOME, RESET
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.shards import Shard

LOG_BITS: Final = 30
SEQ_BITS: Final = 40

Seen = dict[int, int]
"""The highest merged number of each origin."""


class Sync(IntEnum):
    """What the pages of a sync from another datacenter do to this one's keys."""

    COMPLETE = 0
    REPLACES = 1  # the sender's log no longer had all entries that this shard lacked
    ADDS = 2  # both had keys when they first met; existing keys are kept
    FILLS = 3  # this shard was empty, and serves no client until it has the keys


class RemoteShard(NamedTuple):
    """A shard of another datacenter."""

    datacenter: str
    shard: Shard

    @property
    def place(self) -> int:
        return zlib.crc32(f"{self.datacenter}/{self.shard.name}".encode()) or 1


def origin_of(place: int, log_id: int, origins: Mapping[int, int]) -> int:
    return RESET | place << LOG_BITS | ((log_id ^ origins.get(RESET, 0)) << 1) % (1 << LOG_BITS)


def place_of(origin: int) -> int:
    return (origin - RESET) >> LOG_BITS


def remote_origins(origins: Mapping[int, int]) -> dict[int, int]:
    """The positions in the logs of other datacenters."""
    return {origin: number for origin, number in origins.items() if RESET < origin < HOME and not origin % 2}


def sync_of(origins: Mapping[int, int], origin: int) -> Sync:
    return Sync(origins.get(origin + 1, 0) % len(Sync))


def sync_number(number: int, sync: Sync) -> int:
    """The value of `origin + 1`. It rises with every page."""
    return number * len(Sync) + sync


def number_of(log: EntryLog, seq: int) -> int:
    """It rises even if an unclean election uses a sequence number again."""
    return log.position_at(seq)[0] << SEQ_BITS | seq


def seq_of(log: EntryLog, number: int) -> int:
    """The last entry of the log whose number is not higher."""
    later = (first - 1 for term, first in log.terms if term > number >> SEQ_BITS)
    return min(number % (1 << SEQ_BITS), next(later, log.last))


def overlaps(one: Shard, other: Shard) -> bool:
    return any(first <= end and start <= last for first, last in one.ranges for start, end in other.ranges)
