"""The rules for commands in a cluster of several nodes without the replication log.

They are those of fan-out. A cluster with a single rack has no log either, and keeps the same rules.
"""

import time
from collections import Counter
from collections.abc import Sequence

from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.topology import Node
from dynomite_mp.protocol.dnode.questions import ALL_NODES, OWN_DATACENTER
from dynomite_mp.workers.io.commands.compat_commands import CompatCommands
from dynomite_mp.workers.io.commands.context import CommandContext


class FanoutCommands(CompatCommands):
    """It stays installed under the log, because the mode can change while a command waits."""

    def __init__(self, context: CommandContext) -> None:
        self._context, self._path = context, context.command_path

    def audience(self, local: str) -> str:
        """Cover all datacenters at every level, as earlier releases do."""
        return local if self._path.is_logged else ALL_NODES

    def expiry_base_ms(self) -> int:
        """Use the coordinator's clock, so that every replica gets the same deadline."""
        return 0 if self._path.is_logged or self._context.is_alone else int(time.time() * 1000)

    def keys_in_one_step(self, keys: Sequence[bytes]) -> int:
        return len(keys) if self._path.is_logged or self._context.is_alone else 1

    def log_receivers(self, remote: Sequence[Node]) -> Sequence[Node]:
        return remote if self._path.is_logged else ()

    async def count_replicas(self, since_ns: int) -> int:
        """Count the racks whose io workers all answer and whose nodes nobody reports as lagging, minus one.

        Writes therefore pay nothing for a WAIT that may follow. The count may be too low, because it covers the writes
        of all clients.
        """
        said = await self._context.broadcasts.ask(OWN_DATACENTER, "lagging", time.monotonic_ns() - since_ns)
        answers = Counter(place for place, _, _ in said)
        current = {place for place, workers, _ in said if answers[place] == workers}
        current -= {place for _, _, lagging in said for place in lagging}
        near = self._context.near
        racks = {node.rack for node in near} - {node.rack for node in near if place_of(node) not in current}
        return max(len(racks) - 1, 0)
