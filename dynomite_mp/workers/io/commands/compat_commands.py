"""The interface through which command handlers reach the rules of releases without the replication log.

The io worker installs compat.commands, which knows when those rules apply. The defaults serve the log and a single
node.
"""

from collections.abc import Sequence

from dynomite_mp.membership.topology import Node


class CompatCommands:
    def audience(self, local: str) -> str:
        """Return the recipients of a broadcast for a client at a local consistency level."""
        return local

    def expiry_base_ms(self) -> int:
        """Return the Unix time from which a transaction's expiries count, or 0 to leave that to its executor."""
        return 0

    def keys_in_one_step(self, keys: Sequence[bytes]) -> int:
        """Return how many of its keys a blocking command may try in one request."""
        return len(keys)

    def log_receivers(self, remote: Sequence[Node]) -> Sequence[Node]:
        """Return the nodes of other datacenters that get this datacenter's writes as entries of the log."""
        return remote

    async def count_replicas(self, _since_ns: int, /) -> int:
        """Count for WAIT the replicas that have received all writes before that time without the log."""
        return 0
