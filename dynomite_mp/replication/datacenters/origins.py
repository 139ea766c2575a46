"""How a shard's log names the logs of other datacenters among its origins.

Each log is an origin in every other datacenter, and its entries are numbered by epoch and sequence number. So a
receiver's position is stored, replicated and rolled back with its data, like that of any other origin.

    origin       the highest merged number of that log
    origin + 1   the state of the last sync from that log, if a leader of release 0.3.0 has sent one
    RESET        a random number, drawn when this shard may have lost entries; its log is another origin from then on
    slot(..)     see Slot

All these numbers only rise.
"""

import functools
import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from hashlib import blake2b
from typing import Final

from dynomite_mp.protocol.log.entries import HOME, RESET, SEQ_BITS
from dynomite_mp.replication.datacenters.places import LOG_BITS as LOG_BITS
from dynomite_mp.replication.datacenters.places import place_of as place_of
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.shards import Shard

BASE_LEAST: Final = 1 << 30  # above the numbers of entries from before the first election
MISSED_SWITCH: Final = (0, 1)  # the floor in the ballot of a replica whose keys are of an earlier generation
SHARD_NAME: Final = re.compile(r"[0-9]+-[0-9a-f]{8}(?:\.([0-9]+))?")  # it ends with the generation, unless that is 0


class Slot(IntEnum):
    """Further numbers among the origins. Their keys are odd, so release 0.3.0 keeps them and does not use them."""

    START = 0  # the last entry before the shard's current origin
    END = 1  # of a former origin of the shard: its last entry in this log
    NUMBER = 2  # of an origin: the last entry that it has sent
    CLOCK = 3  # that entry's clock, which tells it from one with the same number after a rollback
    RANGE = 4  # of an origin and a place: the position of the keys of that place; without them, 1 if there is any
    FLOOR = 5  # of an origin: the shard has copied the writes up to here, and does not know their keys;
    # of an origin and a place: see floors.py
    FILL = 6  # odd while the shard has only a part of the keys;
    # of a place: it has replaced its part of the keys that had no position, and other parts have stayed
    PAGE = 7  # of an origin: the clock of its last page of a catch-up; of an origin and 1: that page's number
    LEFT = 8  # of an origin: the last of those two clocks, when the shard noticed that the origin had gone
    NOTICE = 9  # the number of the entry of the last such occasion; of an origin: the last one that was heeded
    COPIED = 10  # of an origin: values may have its writes up to here; with 1, the entry of the first such value;
    # without an origin, not 0 after any catch-up
    WRITTEN = 11  # only in Entry.seen: the number of the last earlier entry with writes for other datacenters
    HELD = 12  # keys without a position may have the shard's own writes up to this number; of 1: up to this base;
    # of an origin and 1: the same for its writes; of an origin: the keys have stayed, and may have its writes to here;
    # of a place and 2: how many of its origins the keys have writes of
    FORK = 13  # of an origin: see rollbacks.py; without one, 1 if there is any
    SPREAD = 14  # of an origin and a place: an orphaned floor whose values all datacenters have; see floors.py
    GIVEN_UP = 15  # of a place: the number in FILL of the full sync that an operator has let go on without its keys
    REPLACED = 16  # of an own base and a place: that place has replaced its keys, so the base has none of them
    TRUSTED = 17  # the number in FILL of a full sync that has begun with keys without a position;
    # of an origin: its source may replace those keys
    FLUSH = 20
    """Of a place: the time of its last flush. With 1: the last entry with one at DC_ONE. With 2: a delayed one's id."""
    PASSED = 21  # of an origin: a catch-up from a third datacenter has passed over its entries up to here;
    # of an origin and 1: the requests for values in those entries have been fetched up to here
    EXPIRED = 22  # the last entry that has accepted an early expiry, or the loss of all items of a cache;
    # of a place: the last one that it was scanned for
    OFFSET = 23  # only in Entry.seen, of Limits.machine_boot; see deadlines.py
    PART = 24  # the keys without a position are the remains of an unfinished sync: 1, or PART_OF_FILL;
    # in Entry.seen: PART_OF_FILL while the shard has only a part of another datacenter's keys
    UNNAMED = 25  # the last entry with a page that has raised a copied floor; with 1, that page's clock
    UNSENT = 26  # the last entry with writes by a leader that knew of no other datacenter; see unsent_entries.py
    UNCLEAN = 27  # the entry behind which such a leader has begun after an unclean election
    SERVED = 28  # of an own origin: its last entry with writes before the shard began a full sync; see copied_part.py
    CHOSEN = 29  # of an own origin, a source's origin and a field: see chosen_sides.py
    EVICTED = 30  # alone, and with 1 to 3: see reloads.py


class Sync(IntEnum):
    """What the pages from a leader of release 0.3.0 do to this one's keys."""

    COMPLETE = 0
    REPLACES = 1  # the sender's log no longer had all entries that this shard was missing
    ADDS = 2  # both had keys when they first met; existing keys are kept
    FILLS = 3  # this shard was empty, and serves no client until it has the keys


@dataclass(frozen=True)
class RemoteShard:
    """A shard of another datacenter."""

    datacenter: str
    shard: Shard

    @functools.cached_property
    def place(self) -> int:
        return zlib.crc32(f"{self.datacenter}/{self.shard.name}".encode()) or 1


def origin_of(place: int, log_id: int, origins: Mapping[int, int]) -> int:
    return RESET | place << LOG_BITS | ((log_id ^ origins.get(RESET, 0)) << 1) % (1 << LOG_BITS)


@functools.lru_cache(maxsize=4096)
def slot(kind: Slot, *of: int) -> int:
    return RESET | int.from_bytes(blake2b(repr((int(kind), *of)).encode(), digest_size=8).digest()) % RESET | 1


HAS_RANGES, WRITTEN = slot(Slot.RANGE), slot(Slot.WRITTEN)
FILL, COPIED, PART = slot(Slot.FILL), slot(Slot.COPIED), slot(Slot.PART)
PART_OF_FILL: Final = 2  # of a full sync from another datacenter
UNNAMED_SEQ, UNNAMED_CLOCK = slot(Slot.UNNAMED), slot(Slot.UNNAMED, 1)


def is_in_fill(origins: Mapping[int, int]) -> bool:
    """Return whether the shard has only a part of another datacenter's keys."""
    return bool(origins.get(FILL, 0) % 2 and (origins.get(COPIED) or origins.get(PART) == PART_OF_FILL))


def unnamed_until_us(origins: Mapping[int, int], since: int) -> int:
    """Return up to when a catch-up behind that entry has claimed writes without their keys, or 0."""
    return origins[UNNAMED_CLOCK] if origins.get(UNNAMED_SEQ, 0) > since else 0


def is_base(number: int) -> bool:
    """Return whether it is the number of an origin that stands for keys from before a log: their time in seconds."""
    return BASE_LEAST <= number < 1 << SEQ_BITS


def remote_origins(origins: Mapping[int, int]) -> dict[int, int]:
    """Return the positions in the logs of other datacenters."""
    return {origin: number for origin, number in origins.items() if not origin & 1 and RESET < origin < HOME}


def sync_of(origins: Mapping[int, int], origin: int) -> Sync:
    return Sync(origins.get(origin + 1, 0) % len(Sync))


def sync_number(number: int, sync: Sync) -> int:
    """Return the value of `origin + 1`. It rises with every page."""
    return number * len(Sync) + sync


def seq_of(log: EntryLog, number: int) -> int:
    """Return the last entry of the log whose number is not higher."""
    later = (first - 1 for term, first in log.terms if term > number >> SEQ_BITS)
    return min(number % (1 << SEQ_BITS), next(later, log.last))


def generation_of(name: str) -> int:
    found = SHARD_NAME.fullmatch(name)
    return int(found[1] or 0) if found else 0


def is_earlier_shard(name: str, other: str) -> bool:
    """Return whether the first name is that of a shard of an earlier generation."""
    one, two = SHARD_NAME.fullmatch(name), SHARD_NAME.fullmatch(other)
    return one is not None and two is not None and int(one[1] or 0) < int(two[1] or 0)


def overlaps(one: Shard, *others: Shard) -> bool:
    """Return whether some token is in all of them."""
    ranges = list(one.ranges)
    for other in others:
        pairs = ((max(first, start), min(last, end)) for first, last in ranges for start, end in other.ranges)
        ranges = [(first, last) for first, last in pairs if first <= last]
    return bool(ranges)
