"""Lists the keys of a datacenter whose nodes each list only their own."""

import time
from collections.abc import Callable, Iterator

from dynomite_mp.backup.cluster import Member
from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.create import plan
from dynomite_mp.backup.manifest import Ranges
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.topology import LARGEST_TOKEN


def keys_of_ring(
    members: list[Member],
    rack: str,
    keys_at: Callable[[Member, Ranges], Iterator[bytes]],
    wait_to_retry: Callable[[float, BackupError], None],
) -> Iterator[bytes]:
    """List each token range at its replica in `rack`. If that replica fails, list the range again in another rack."""
    missing, errors = [[0, LARGEST_TOKEN]], dict[Member, BackupError]()
    since_s = 0.0
    while missing:
        usable = (one for one in members if one not in errors)
        sources = plan(missing, members, {one: (one.rack != rack, one.rack) for one in usable})
        if None in sources:
            if not any(isinstance(error, Unavailable) for error in errors.values()):
                raise errors.popitem()[1]
            wait_to_retry(since_s := since_s or time.monotonic(), errors.popitem()[1])
            errors.clear()
            continue
        missing = []
        for member in filter(None, sources):
            try:
                yield from keys_at(member, sources[member])
            except BackupError as error:
                errors[member] = error
                missing += sources[member]
