"""The messages of a catch-up between datacenters. messages.py numbers them with all others."""

from collections.abc import Sequence
from typing import NamedTuple

from dynomite_mp.protocol.log.entries import Write


class RemoteFetch(NamedTuple):
    """Asks the leader of another datacenter for the pages of a catch-up."""

    term: int
    place: int
    scan: int
    """A random number."""
    until: int
    """The source may send the pages below this index."""
    which: int
    cursor: int | bytes
    have: dict[int, int]
    """Keys count as changed if they have a write that this vector is missing."""
    keys: Sequence[bytes] = ()
    """In place of a scan: those of them that are missing or changed are wanted. The cursor is an index into them."""
    is_credit: bool = False
    """It only raises `until`."""
    is_portable: bool = False
    """The receiver's datastore cannot read the source's DUMPs."""
    scanned: dict[int, int] = {}
    """The receiver has taken a scan that began at this vector. It needs no key that has existed unchanged since."""


class RemoteValues(NamedTuple):
    scan: int
    number: int
    cursor: int | bytes | None
    seen: dict[int, int]
    """The source's vector when it read the page."""
    floor: dict[int, int]
    """The source does not know the keys of the writes of this vector."""
    clock: int
    moves: dict[int, int]  # of homes; also the times of flushes
    rows: Sequence[tuple[bytes, Sequence[Write], bytes]]
    """Each key with its whole value and its packed marks."""
