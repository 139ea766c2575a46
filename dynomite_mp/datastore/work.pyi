from collections.abc import Collection, Generator, Sequence
from typing import Any, TypeVar, final

from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.log.slices import Deadlines, Keys, Strings

_T = TypeVar("_T")

@final
class Work:
    """One request in the leader's next transaction."""

    is_write: bool
    keys: Sequence[bytes]
    """The keys that it names."""
    plan: Any
    size_bytes: int
    protocol: int
    """The version in which its client wants the reply; 0: any."""
    is_overwrite: bool
    overwritten: Sequence[bytes]
    """Of several commands that are not all overwrites: the keys of those that are."""
    has_other_keys: bool
    """It may write keys that it does not name."""
    watched: Collection[bytes]
    """It depends on whether earlier work has written these keys."""
    reply: bytes
    writes: Sequence[Write]
    strays: Sequence[bytes]
    """Keys of other shards that it has written."""
    messages: Sequence[Sequence[bytes]]
    """Commands that publish, to be carried out when the reply is given."""
    failed: Sequence[bytes]
    """Of merged writes: the keys of those that the datastore has refused."""
    def __init__(
        self, is_write: bool, keys: Sequence[bytes], plan: Any, size_bytes: int, protocol: int = 0,
        is_overwrite: bool = False, has_other_keys: bool = False, reply: bytes = b"",
    ) -> None: ...

@final
class Executed:
    """The fields of an Entry that describe a transaction's keys."""

    keys: Keys
    present: Deadlines
    absent: Strings
    doubtful: Sequence[bytes]
    """Not in the entry: keys for which a merged write has found an expired field, or another deadline."""
    outdated: Sequence[bytes]
    """Not in the entry: keys that still had a value or field which had expired at the sender of a merged write."""
    uncreated: Sequence[bytes]
    """Not in the entry: keys for which a merged CREATE has had no effect."""

@final
class Applied:
    """Keys that a follower could not bring up to date, each with the sequence number of the entry at fault."""

    dirty: dict[bytes, int]
    partial: list[bytes]
    """Those of them that were missing, and now hold only the later writes."""
    fields: dict[bytes, set[bytes]]
    """For dirty keys whose writes have all run: the hash fields that those may have spoiled, if that is all."""
    dropped: list[bytes]
    """Keys for which a cache that does not evict has no room. They are misses at a follower, but a move must wait."""
    refusal: str
    replaced: set[bytes]
    """Keys that were dirty before, and that an entry has overwritten or deleted. They may be in `dirty` again."""
    is_torn: bool
    """The datastore has refused a valid write, so it may have only a part of a transaction."""
    has_moved_keys: bool
    """A write that names no key may have moved stale keys to where a scan has already been."""

def resume(job: Generator[_T, Any], replies: list[bytes] | None) -> _T | None: ...
