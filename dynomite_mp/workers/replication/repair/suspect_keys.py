"""Single keys whose replicas may differ are looked at again, in bundles, and the stale replicas are mended.

    io worker: a quorum read whose replies differ ------------------------------KEY_COPY--> want(key)
               a lead that is to publish a key which it has never heard of -----KEY_COPY--> want(key)   of another queue
               keys that a killed one was writing ------------------------------KEY_COPY--> want(key)   of a third one
               <--KEY_COMPARED-- on_mended, when all replicas have answered <-- KeyRepair <-- all, a bundle at a time

What it is not: it delays no request, and finds nothing by itself.

Invariants: a key waits here once, and is in one bundle at a time; at most WAITING_MAX keys wait, more are forgotten:
who needs them asks again. Keys that were compared and are not proven equal, as they are written all the time, do not
hold up new ones, which are more likely to differ.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Final

from dynomite_mp.cluster.topology import Topology
from dynomite_mp.errors import DynomiteError
from dynomite_mp.workers.replication.repair.key_repair import Asker, Found, KeyRepair, Peer, Repair
from dynomite_mp.workers.replication.repair.key_trees import BEING_FILLED, KeyTrees

log = logging.getLogger("dynomite_mp.replication")

WAITING_MAX: Final = 100_000
BUNDLE: Final = 2000
COMPARED_MAX: Final = 4 * BUNDLE  # keys of a queue at once: a bundle rests between two looks
GATHER_S: Final = 0.1  # keys come one by one, and few cost as much as many
SETTLE_S: Final = 0.1
FAR_S: Final = 0.5  # for writes that are on their way between datacenters
EARLY_S, AGAIN_S = 0.1, 0.5  # until this node is looked at again
FAILED_S: Final = 5.0
STILL_S: Final = 0.5  # between two looks whether keys stand still
BACK_S: Final = 0.2  # between two looks whether a node answers
PING_MS: Final = 500
SAMPLE: Final = 32  # keys that tell whether others like them are written all the time

Replicas = Callable[[Topology], tuple[Peer, list[Peer]]]
"""Which nodes are compared: this one, and the others."""


class Rests:
    """How long keys rest until they are compared once more: from one time to the next twice as long."""

    def __init__(self, first_s: float, most_s: float) -> None:
        self._first_s = first_s
        self._most_s = most_s
        self._rest_s = 0.0
        self._until_s = 0.0

    def next(self, now_s: float) -> float:
        """Bundles of the same time rest equally long."""
        if now_s >= self._until_s:
            self._rest_s = min(2 * self._rest_s, self._most_s) or self._first_s
            self._until_s = now_s + self._rest_s
        return self._rest_s

    def end(self) -> None:
        self._rest_s = self._until_s = 0.0


@dataclass(slots=True, eq=False)
class Queue:
    waiting: dict[bytes, None] = field(default_factory=dict)
    compared: int = 0  # just now


class SuspectKeys:
    """All that are in doubt for one reason. `on_mended` gets each bundle with its outcome."""

    def __init__(
        self,
        trees: KeyTrees,
        calls: Asker,
        token_of: Callable[[bytes], int],
        repair: Repair,
        replicas: Replicas,
        on_mended: Callable[[list[bytes], Found], None],
        *,
        settle_s: float = SETTLE_S,
        needs_proof: bool = False,
    ) -> None:
        self._trees = trees
        self._calls = calls
        self._token_of = token_of
        self._repair = repair
        self._replicas = replicas
        self._on_mended = on_mended
        self._settle_s = settle_s
        self._needs_proof = needs_proof  # of being equal, too
        self.is_early: Callable[[], bool] = lambda: False  # this node is to get what it missed first
        self._topology: Topology | None = None
        self._new = Queue()
        self._known = Queue()  # compared before
        self._compared: set[bytes] = set()  # just now
        self._resting: set[bytes] = set()  # to be compared again
        self._rests: set[asyncio.Task[None]] = set()
        self._bundle_s = FAR_S + settle_s  # how long one takes
        self._bundles: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def swap(self, topology: Topology) -> None:
        self._topology = topology
        self._changed.set()

    def close(self) -> None:
        for task in (self._task, *self._rests, *self._bundles):
            if task is not None:
                task.cancel()

    def want(self, key: bytes) -> None:
        self._known.waiting.pop(key, None)
        self._add(key, self._new)

    def want_all(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            self.want(key)

    def _add(self, key: bytes, queue: Queue) -> None:
        if len(self._new.waiting) + len(self._known.waiting) < WAITING_MAX:
            queue.waiting[key] = None
        self._changed.set()
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def want_when_still(self, keys: Collection[bytes], most_s: float) -> None:
        """Once more when they are written no more, or after this time."""
        self._want_later(keys, partial(self._stand_still, list(keys)[:SAMPLE]), most_s)

    def want_when_back(self, keys: Collection[bytes], silent: Collection[str], most_s: float) -> None:
        """Once more when nodes that did not answer do so, or after this time."""
        self._want_later(keys, partial(self._are_back, set(silent)), most_s)

    def _want_later(self, keys: Collection[bytes], awaited: Callable[[], Awaitable[None]], most_s: float) -> None:
        self._resting.update(keys)
        task = asyncio.get_running_loop().create_task(self._rest(list(keys), awaited, most_s))
        self._rests.add(task)
        task.add_done_callback(self._rests.discard)

    async def _rest(self, keys: list[bytes], awaited: Callable[[], Awaitable[None]], most_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(most_s):
                await awaited()
        self._resting.difference_update(keys)
        for key in keys:
            if key not in self._new.waiting:
                self._add(key, self._known)

    async def _stand_still(self, sample: list[bytes]) -> None:
        before, now = None, None
        while now is None or now != before:
            await asyncio.sleep(STILL_S)
            with contextlib.suppress(DynomiteError):  # the datastore is away
                before, now = now, await self._trees.verbs()["key_looks"](sample)

    async def _are_back(self, silent: set[str]) -> None:
        """One that answers at once has failed for another reason: it gets its time."""
        away = set[str]()
        back = set[str]()
        while not away or not away <= back:
            await asyncio.sleep(BACK_S)
            for address in silent - back:
                try:
                    await self._calls.call(address, "ping", timeout_ms=PING_MS)
                except DynomiteError:
                    away.add(address)
                else:
                    back.update({address} & away)

    def __len__(self) -> int:
        return sum(map(len, self._parts()))

    def __iter__(self) -> Iterator[bytes]:
        """One that was wanted again meanwhile comes more than once."""
        return chain(*self._parts())

    def _parts(self) -> tuple[Collection[bytes], ...]:
        return self._new.waiting, self._known.waiting, self._compared, self._resting

    @property
    def seconds_left(self) -> int:
        """About; from when they may be compared."""
        return math.ceil(math.ceil(len(self) / COMPARED_MAX) * self._bundle_s)

    async def _run(self) -> None:
        """Bundles, as long as any key waits."""
        try:
            while self._new.waiting or self._known.waiting or self._compared:
                self._changed.clear()
                queue, keys = self._next()
                if self._topology is None or not keys:
                    await self._changed.wait()
                    await asyncio.sleep(GATHER_S)
                elif self.is_early():
                    await asyncio.sleep(EARLY_S)
                else:
                    self._begin(self._topology, queue, keys)
        finally:
            self._task = None

    def _next(self) -> tuple[Queue, list[bytes]]:
        """The next bundle, if it is time for one, and where it waits."""
        for queue in (self._new, self._known):
            free = (key for key in queue.waiting if key not in self._compared)
            if keys := list(islice(free, min(BUNDLE, COMPARED_MAX - queue.compared))):
                return queue, keys
        return self._new, []

    def _begin(self, topology: Topology, queue: Queue, keys: list[bytes]) -> None:
        for key in keys:
            del queue.waiting[key]
        self._compared.update(keys)
        queue.compared += len(keys)
        bundle = asyncio.create_task(self._compare(topology, queue, keys))
        self._bundles.add(bundle)
        bundle.add_done_callback(self._bundles.discard)

    async def _compare(self, topology: Topology, queue: Queue, keys: list[bytes]) -> None:
        began_s = asyncio.get_running_loop().time()
        try:
            if await self._mend_some(topology, keys):
                self._bundle_s = asyncio.get_running_loop().time() - began_s
            else:
                await asyncio.sleep(AGAIN_S)
                queue.waiting = dict.fromkeys(keys) | queue.waiting  # first again: it was too early for all others, too
        except Exception:  # whatever it is: these keys stay in doubt, and other bundles go on
            log.exception("comparison of %d keys that may differ has failed; again in %g s", len(keys), FAILED_S)
            await asyncio.sleep(FAILED_S)
            self.want_all(keys)
        finally:
            self._compared.difference_update(keys)
            queue.compared -= len(keys)
            self._changed.set()

    async def _mend_some(self, topology: Topology, keys: list[bytes]) -> bool:
        """False: they have to be looked at again, because this node's own datastore is being filled, or it has missed
        writes, as was not known when this began: a key that lacks one and has another too many looks equal."""
        local, peers = self._replicas(topology)
        settle_s = self._settle_s if len(topology.datacenters) > 1 else SETTLE_S
        made = KeyRepair(
            local, peers, self._trees, self._calls, self._token_of, self._repair,
            settle_s=settle_s, needs_proof=self._needs_proof,
        )  # fmt: skip
        try:
            await made.run(keys)
        except DynomiteError as problem:
            if BEING_FILLED in str(problem):
                return False
            log.warning("comparison of %d keys that may differ: %s", len(keys), problem)
            made.found.silent.add(local.address)
        if self.is_early():
            return False
        self._on_mended(keys, made.found)
        return True
