"""Creates and connects the parts of the replication process that compare and repair replicas."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

from dynomite_mp.cluster.token import hash_key, tagged
from dynomite_mp.cluster.topology import Topology
from dynomite_mp.ipc.bulletin import RepairRow
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.replication.calls import PeerCalls
from dynomite_mp.workers.replication.hint_delivery import HintLanes
from dynomite_mp.workers.replication.key_copies.copies import KeyCopies
from dynomite_mp.workers.replication.repair.incomplete_logs import COMPARE_VERB, LACKING_VERB, DirtyLanes
from dynomite_mp.workers.replication.repair.key_repair import OWN, Found
from dynomite_mp.workers.replication.repair.key_trees import KeyTrees
from dynomite_mp.workers.replication.repair.rounds import (
    RepairRounds,
    RepairSettings,
    datacenter_replicas,
    everywhere,
    replicas,
)
from dynomite_mp.workers.replication.repair.suspect_keys import FAR_S, Rests, SuspectKeys
from dynomite_mp.workers.replication.store_client import StoreClient

COPY_VERB: Final = "copy"
REPAIR_MS: Final = 600_000
DOUBT_S, DOUBT_MAX_S = 0.5, 60.0  # delay before keys with a pending repair are checked again


class Repairs:
    """All repairs of a node: on request, periodic, and of single keys. Their verbs are added to `calls`.

    Callbacks:
    - `is_whole` takes the datastore's identity, and returns whether the datastore may be compared.
    - `lagging` returns the datacenters for which this node's queue is long.
    - `tell_compared` gets the keys of `unheard` after they were compared.
    - `tell_settled` gets the keys of `doubted` once all their replicas are equal.

    Queues of single keys that may differ:
    - `reads`: the replicas of a read disagreed.
    - `unheard`: the leader has to push the key's value, but knows nothing of the key.
    - `doubted`: an io worker was killed while it wrote the key.
    """

    def __init__(
        self,
        context: WorkerContext,
        calls: PeerCalls,
        copies: KeyCopies,
        hints: HintLanes,
        is_whole: Callable[[bytes], bool],
        lagging: Callable[[], Collection[str]],
    ) -> None:
        config = context.config
        tag = config.hash_tag or None

        def token_of(key: bytes) -> int:
            hashed = tagged(key, tag)
            return hash_key(config.hash, hashed) if hashed else 0

        self._calls = calls
        self._far: dict[str, str] = {}  # the datacenter of each remote node, by address
        self._copy: Callable[..., Awaitable[Collection[bytes]]] = copies.on_call
        self._silent = Rests(DOUBT_S, DOUBT_MAX_S)
        self._restless = Rests(DOUBT_S, DOUBT_MAX_S)
        self.tell_compared: Callable[[list[bytes]], None] = lambda _keys: None
        self.tell_settled: Callable[[list[bytes]], None] = lambda _keys: None
        slab = self._slab = context.port.slab
        trees = KeyTrees(lambda: StoreClient(context.datastore, context.dialect), token_of, copies.known, is_whole)
        trees.lagging, trees.has_log = lagging, config.has_log
        calls.handlers.update(trees.verbs())
        settings = RepairSettings(config.anti_entropy_interval_ms, config.repair_rate)
        self.rounds = RepairRounds(settings, slab, trees, calls, token_of, self._repair)
        self.reads = SuspectKeys(trees, calls, token_of, self._repair, datacenter_replicas, self._count_read)
        self.unheard = SuspectKeys(trees, calls, token_of, self._repair, replicas, self._let_publish, settle_s=FAR_S)
        self.doubted = SuspectKeys(
            trees, calls, token_of, self._repair, everywhere, self._look_again, settle_s=FAR_S, needs_proof=True
        )
        self.dirty = DirtyLanes(hints, calls, self.rounds.compare)
        self.rounds.lacking = self.dirty.lacking
        calls.handlers[COMPARE_VERB] = self.rounds.compare
        calls.handlers[LACKING_VERB] = self.dirty.on_lacking

    def repair_by(self, reload: Callable[[Sequence[bytes], str], Awaitable[Collection[bytes]]]) -> None:
        """With the replication log, a key that differs is reloaded from its leader. If only other datacenters have the
        right value, `reload` gets the name of one."""

        def copy(keys: Sequence[bytes], sources: Sequence[str], *_: object) -> Awaitable[Collection[bytes]]:
            return reload(keys, min((self._far.get(source, "") for source in sources), default=""))

        self._copy = self._calls.handlers[COPY_VERB] = copy

    async def _repair(
        self, address: str, keys: Sequence[bytes], sources: Sequence[str], loses_nothing: bool
    ) -> Collection[bytes]:
        if address == OWN:
            return await self._copy(keys, sources, "", loses_nothing)
        args = list(keys), list(sources), "", loses_nothing
        failed = await self._calls.call(address, COPY_VERB, *args[: 4 if loses_nothing else 2], timeout_ms=REPAIR_MS)
        return [bytes(key) for key in failed]

    def _count_read(self, _keys: list[bytes], found: Found) -> None:
        self._slab.count("read_repair_keys_differing", found.keys_differing)
        self._slab.count("read_repair_keys_mended", found.keys_mended)

    def _let_publish(self, keys: list[bytes], found: Found) -> None:
        """Report the compared keys to their leader, but only if all replicas have answered.

        An unresponsive replica or another datacenter may hold the only copy of a key. The leader asks again for such
        keys.
        """
        if not found.silent:
            self.tell_compared([key for key in keys if key not in found.put_off])

    def _look_again(self, keys: list[bytes], found: Found) -> None:
        """Report the settled keys, and schedule the others again until all replicas have answered and are equal."""
        if found.settled and not found.silent:
            self.tell_settled(found.settled)
        now_s = asyncio.get_running_loop().time()
        absent = found.silent | found.unfilled
        if absent:
            self.doubted.want_when_back(keys, absent, self._silent.next(now_s))
        else:
            self._silent.end()
        if not found.unproven:
            self._restless.end()
        elif not absent:
            self.doubted.want_when_still(found.unproven, self._restless.next(now_s))

    def swap(self, topology: Topology) -> None:
        self._far = {node.address: node.dc for node in topology.nodes() if node.dc != topology.local.dc}
        self.rounds.swap(topology)
        self.dirty.swap(topology)
        self.reads.swap(topology)
        self.unheard.swap(topology)
        self.doubted.swap(topology)

    def take_order(self, key: str, value: str) -> None:
        self.rounds.take_order(key, value)

    def tick(self) -> None:
        self.rounds.tick()
        self.dirty.tick()
        waiting = (self.doubted, self.unheard, self.reads)
        self._slab.set_gauge("doubtful_keys", sum(map(len, waiting)))
        self._slab.set_gauge("doubtful_keys_seconds", max(one.seconds_left for one in waiting))

    def rows(self) -> tuple[RepairRow, ...]:
        return self.rounds.rows()

    def close(self) -> None:
        self.rounds.close()
        self.dirty.close()
        self.reads.close()
        self.unheard.close()
        self.doubted.close()
