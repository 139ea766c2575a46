"""The I/O interfaces of a move. The first io worker implements them, and so does the simulator."""

import json
import logging
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple, Protocol, Self

from dynomite_mp.datastore.interface import Datastore, Exchange
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.log.moves import Epoch
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.ports import Disk
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Nodes, nodes_of
from dynomite_mp.replication.moves.ranges import Ranges, union

log = logging.getLogger("dynomite_mp.io")

FORMAT: Final = 2
"""Format 1 ends with `hashing`. A node fills in the later fields from its settings when it starts."""
NO_EPOCH: Final[Epoch] = (0, "")


class Returned(NamedTuple):
    """The keys that a former owner has sent to one shard again."""

    ranges: Ranges = ()
    commits: tuple[tuple[int, int, int], ...] = ()
    """See Merged.commit."""


class OldWritesStep(IntEnum):
    """See missed_switch.py."""

    NONE = 0
    COLLECT = 1
    SEND = 2


class UnloggedKeys(IntEnum):
    NONE = 0
    OWN = 1
    BESIDE_OTHERS = 2
    """The datastore may also have keys of unknown origin."""


@dataclass(frozen=True, slots=True)
class Stored:
    """What a node keeps on its disk. It is synced before another node hears of it."""

    map: ClusterMap | None = None
    id: str = ""
    """Of this node in the map."""
    promised: Epoch = NO_EPOCH
    accepted: Epoch = NO_EPOCH
    proposal: ClusterMap | None = None
    """The next map that it has accepted."""
    abstains: bool = False
    """It has got the map on a new disk or in copied files, so it may have voted on later ones. Only a pause uses it."""
    held: Ranges = ()
    """A change has put keys of these tokens into its datastore, or may take them away."""
    has_leftovers: bool = False
    """It has taken part in a change, and has not yet deleted the keys and logs that it no longer needs."""
    awaits_others: bool = False
    """It has switched, and deletes nothing before all members serve from the new logs."""
    pinned: Nodes = ()
    """Without a map: the nodes by which its keys are stored. See pinning.py."""
    hashing: str = ""
    """The settings by which its keys got their tokens."""
    data_store: str = ""
    """The kind of datastore that has its keys."""
    has_local_tags: bool = False
    """Its datastore may have keys with an empty hash tag that were not placed by their tokens."""
    datastore_address: str = ""
    """The address under `servers` at which it has stored keys."""
    given: Ranges = ()
    """While it awaits the others: the tokens that it has served until the switch."""
    old_writes: OldWritesStep = OldWritesStep.NONE
    returned: dict[str, Returned] = field(default_factory=dict)
    """The shards that have those keys again, by their full name."""
    empty_address: str = ""
    """The address under `servers` at which the datastore was empty when the node first used it."""
    pinned_us: int = 0
    """When it has pinned its nodes. Release 0.3.0 has stored no time, so its keys count as the earliest."""

    def encode(self) -> bytes:
        return json.dumps({"format": FORMAT, **asdict(self)}).encode()

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Decode the stored state. Raise ValueError."""
        try:
            fields = json.loads(content)
            if fields["format"] not in (1, FORMAT):
                raise ValueError("it is of a later release")
            current, proposal = (fields[name] and ClusterMap.from_plain(fields[name]) for name in ("map", "proposal"))
            epochs = fields["promised"], fields["accepted"]
            promised, accepted = ((int(number), str(proposer)) for number, proposer in epochs)
            return cls(
                current, fields["id"], promised, accepted, proposal, fields["abstains"],
                union((first, last) for first, last in fields["held"]), fields["has_leftovers"],
                fields["awaits_others"], nodes_of(fields["pinned"]), fields["hashing"], fields.get("data_store", ""),
                fields.get("has_local_tags", False), fields.get("datastore_address", ""),
                union((first, last) for first, last in fields.get("given", ())),
                OldWritesStep(fields.get("old_writes", 0)),
                {name: _returned(*own) for name, own in dict(fields.get("returned", ())).items()},
                fields.get("empty_address", ""), int(fields.get("pinned_us", 0)),
            )  # fmt: skip
        except (KeyError, TypeError, IndexError) as problem:
            raise ValueError(f"a field is missing or of a wrong type: {problem}") from None


def _returned(ranges: Sequence[Sequence[int]], commits: Sequence[Sequence[int]]) -> Returned:
    return Returned(union((first, last) for first, last in ranges), tuple((one, at, seq) for one, at, seq in commits))


class MapStore:
    """Holds what is stored. `write` syncs it to disk, or raises OSError."""

    def __init__(self, stored: Stored, write: Callable[[Stored], None]) -> None:
        self.stored = stored
        self._write = write
        self._has_failed = False

    def save(self, stored: Stored) -> bool:
        """Store the state, and return whether it is in force now."""
        try:
            if stored != self.stored:
                self._write(stored)
        except OSError as failure:
            self.note_failure(failure)
            return False
        self.stored, self._has_failed = stored, False
        return True

    def note_failure(self, failure: OSError) -> None:
        if not self._has_failed:
            log.error("the cluster map cannot be written: %s; check the disk of data_dir", failure.strerror)
        self._has_failed = True


class MoveHost(Protocol):
    sync_ms: int
    """After so long, the datastore has a write on disk."""

    @property
    def log(self) -> LogNode | None: ...
    def monotonic_us(self) -> int: ...
    def wall_us(self) -> int: ...
    def nonce(self) -> int: ...

    def send(self, address: str, frame: bytes) -> None:
        """Send a frame to a node, with no guarantee of delivery."""

    def unconnected(self) -> str:
        """Return the address of one of ClusterMap.next_peers that the node has yet to connect to, or an empty
        string."""

    def follow(self) -> None:
        """Route by the map and start its logs, after the node's role, its nodes or their generation have changed."""

    def hold(self, is_held: bool) -> None:
        """Hold or release all requests that have a key."""

    def has_requests(self) -> bool:
        """Return whether a request that was passed on is still outside the log: on its way there, or without it
        unanswered."""

    def unlogged_keys(self) -> UnloggedKeys:
        """Return whether the node may have stored keys without a log."""

    def has_checked_positions(self) -> bool:
        """Return whether the node serves without a log, and knows that its datastore has no later position."""

    def keys_in(self, ranges: Ranges) -> Callable[[bytes], bool]: ...

    def datastore(self, name: str, ranges: Ranges) -> Datastore:
        """Return a datastore that stores its record under that name, and uses the connection of `exchange`."""

    def connect(self, is_wanted: bool) -> None:
        """Keep one more connection to the datastore open. Mover.on_datastore hears of it."""

    def exchange(self, exchange: Exchange) -> None: ...
    def disk(self, shard: str) -> Disk: ...
    def shards_on_disk(self) -> Sequence[str]: ...

    def forget(self, shards: Sequence[str]) -> Exchange:
        """Return the requests that delete the records of these shards."""

    def set_aside(self, writes: Sequence[Write], are_conflicts: bool) -> None:
        """Like the log's Host.set_aside, but it needs no log. It syncs the file, because the keys are deleted next."""

    def has_set_aside(self) -> bool: ...
    def remove_files(self, shards: Sequence[str]) -> None: ...
