"""How the nodes of one map agree on the next one: single-decree Paxos, once for each version.

The rules are those of the log's elections. A node syncs its promise before it answers, it ignores lower epochs, and
a proposer continues the latest proposal that a majority may have accepted. The log itself cannot hold the map, because
a switch replaces every log, and because a log needs a datastore that does not lose it.

Invariant: an agreement never depends on a disk that is gone. Without a majority, the answers of all voters that are
not declared lost decide. A voter with a new disk abstains: it counts in no majority, but it counts among all. If the
voters that are lost or abstain could have decided by themselves, the joining nodes must answer too, because one of
them may know that decision. A voter with copied files abstains in a pause too, because its copy may be older.
"""

from collections.abc import Callable, Collection
from dataclasses import replace

from dynomite_mp.protocol.log.moves import Abstention, Accept, Epoch, Prepare, Promise
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.ports import NO_EPOCH, Stored


def accepting(stored: Stored, message: Prepare | Accept) -> Stored:
    """Return the state of an acceptor after a message."""
    if message.epoch < stored.promised:
        return stored
    if isinstance(message, Prepare):
        return replace(stored, promised=message.epoch)
    return replace(stored, promised=message.epoch, accepted=message.epoch, proposal=ClusterMap.from_plain(message.map))


class Proposal:
    """One attempt to decide the map that follows `current`. `send` gives a message to every participant."""

    def __init__(
        self, current: ClusterMap, wanted: ClusterMap, epoch: Epoch, send: Callable[[Prepare | Accept], None]
    ) -> None:
        self._current = current
        self._lost = {*current.lost, *wanted.lost, *wanted.dead}
        self._send = send
        self._promises: dict[str, Promise | Abstention] = {}
        self._abstaining: set[str] = set()
        self._acceptors: set[str] = set()
        self._is_prepared = False
        self.map = wanted
        self.epoch = self.highest = epoch

    def send(self) -> None:
        self._send(Accept(self.epoch, self.map) if self._is_prepared else Prepare(self.epoch))

    @property
    def is_decided(self) -> bool:
        return self._is_quorum(self._acceptors)

    def on_promise(self, sender: str, promise: Promise | Abstention) -> None:
        if isinstance(promise, Abstention):
            self._abstaining.add(sender)
        self.highest = max(self.highest, promise.promised)
        if promise.accepted == self.epoch:
            self._acceptors.add(sender)
        elif promise.promised == self.epoch and not self._is_prepared:
            self._promises[sender] = promise
            if self._is_quorum(self._promises):
                latest = max(self._promises.values(), key=lambda one: one.accepted)
                if latest.map is not None and latest.accepted > NO_EPOCH:
                    self.map = ClusterMap.from_plain(latest.map)
                self._is_prepared = True
                self.send()

    def _is_quorum(self, senders: Collection[str]) -> bool:
        nodes, voters = len(self._current.nodes), set(self._current.voters)
        known = voters.intersection(senders) - self._abstaining
        if 2 * len(known) > nodes:
            return True
        needed = voters if known and 2 * len(voters - known) <= nodes else set(self._current.participants)
        return (needed - self._lost).issubset(senders)
