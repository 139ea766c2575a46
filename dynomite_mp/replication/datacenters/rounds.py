"""The receiver's state of one catch-up. See catch_up.py."""

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from dynomite_mp.protocol.log.messages import RemoteFetch, RemoteValues
from dynomite_mp.replication.copy import Cursor, Pass
from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.shipper import Shipper


class Source(NamedTuple):
    shipper: Shipper
    target: tuple[str, int]
    """Its leader and term when the catch-up began."""


@dataclass(slots=True)
class Round:
    """One catch-up. Only that of an empty shard has several sources."""

    mode: Mode
    sources: deque[Source]
    logged: Seen | None
    """After a notice: the writes that are left to the logs. The shard's positions then stay as they are."""
    passes: deque[Pass] = field(default_factory=deque)
    has_keys: bool | None = None
    is_full: bool = False
    is_portable: bool = False
    keeps_keys: bool = False
    """The shard has keys from an earlier source, of which these sources know nothing."""
    results: dict[int, Seen] = field(default_factory=dict)
    floor: Seen = field(default_factory=dict)
    cursor: Cursor = 0
    own_after: int = 0  # where the scan of this shard's keys goes on
    fetch: RemoteFetch | None = None
    index: int = 0
    arrived: dict[int, RemoteValues] = field(default_factory=dict)
    moved_ms: float = 0.0
    failures: int = 0
    notices: dict[int, int] = field(default_factory=dict)
