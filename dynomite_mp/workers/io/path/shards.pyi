from typing import final

from dynomite_mp.workers.io.path.shard_link import ShardLink

@final
class Shards:
    """Passes requests between io workers."""

    def connect(self, index: int, link: ShardLink) -> None:
        """Register the link to another io worker."""
    def open(self) -> None: ...
