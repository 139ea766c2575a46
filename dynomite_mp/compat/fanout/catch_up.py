"""Finds out under fan-out whether this node's datastore is missing writes, and copies keys into it.

A datastore that is new, or has been restarted, may be missing anything. Its own hint log is then marked DIRTY, so a
repair runs in which it has no vote (repair.incomplete_logs).

A copy is not ordered with concurrent writes. The repair that asks for it compares the key again afterwards.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.compat.fanout.hint_delivery import HintQueues
from dynomite_mp.compat.fanout.hint_queue import now_ms
from dynomite_mp.compat.fanout.hints import DirtyReason
from dynomite_mp.config.values import DatastorePersistence
from dynomite_mp.datastore.dialect import reply_of
from dynomite_mp.datastore.question import Question, Requests, answer
from dynomite_mp.enums import WarmUpMode
from dynomite_mp.errors import DynomiteError, StoreError
from dynomite_mp.membership.topology import Topology
from dynomite_mp.protocol.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.protocol.dnode.header import EXTENSION_CATCHING_UP, EXTENSION_FORCE_READ
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.calls.peer_calls import PeerCalls
from dynomite_mp.workers.replication.repair.rounds import replicas
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

FORCED: Final = pack_extension(ExtensionFields(flags=EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP))
ANSWER_MS: Final = 1000
QUEUED_MS: Final = 1000  # a write that waits for longer in another datacenter is not just on its way
SCAN_KEYS: Final = 1000
IDENTITY: Final = "datastore_run_id"
UNFINISHED: Final = "warm_up"  # an earlier release leaves this file while it fills the datastore
DOUBTFUL_KEYS: Final = "keys_in_doubt"  # and this one with the keys that it still had to repair

T = TypeVar("T")


class CatchUp:
    """`repair_keys(keys)` repairs single keys without this node's vote, and returns whether all replicas answered."""

    def __init__(
        self,
        context: WorkerContext,
        calls: PeerCalls,
        hints: HintQueues,
        repair_keys: Callable[[Sequence[bytes]], Awaitable[bool]],
    ) -> None:
        self._context, self._calls, self._hints, self._repair_keys = context, calls, hints, repair_keys
        self._store = StoreClient(context.datastore, context.dialect)
        self._topology: Topology | None = None
        self._identity = b""  # of the datastore, as last checked
        self._doubtful: asyncio.Task[None] | None = None
        calls.handlers["keys_page"] = lambda cursor: self._store.ask(context.dialect.page(cursor, SCAN_KEYS))
        calls.handlers["lead"] = _agree  # a node of an earlier release leads only if all others agree

    def swap(self, topology: Topology) -> None:
        self._topology = topology

    def close(self) -> None:
        self._store.close()
        if self._doubtful is not None:
            self._doubtful.cancel()

    def is_checked(self, identity: bytes) -> bool:
        """Whether this datastore may be compared. Before the check, keys that it has lost would look deleted."""
        return identity == self._identity

    def mark(self, reason: DirtyReason) -> None:
        self._hints.queue(self._calls.local_address).log.mark_dirty(reason, now_ms())

    async def is_missing_writes(self) -> bool:
        try:
            await self._check_datastore()
        except StoreError as problem:
            log.debug("the datastore cannot be checked yet: %s", problem)
            return True
        waiting, is_dirty = await self._owed()
        if not waiting and self._doubtful is None and (self._context.data_dir / DOUBTFUL_KEYS).exists():
            self._doubtful = asyncio.get_running_loop().create_task(self._repair_doubtful())
        return waiting or is_dirty or (self._doubtful is not None and not self._doubtful.done())

    async def has_hints(self) -> bool:
        """Whether this node has received all hints that were kept for it, and has delivered its own."""
        return not (await self._owed())[0] and not self._hints.is_bringing()

    async def _owed(self) -> tuple[bool, bool]:
        """Return whether some node that answers has writes for this one, and whether one has dropped some."""
        assert self._topology is not None
        own, call = self._topology.local, partial(self._calls.call, timeout_ms=ANSWER_MS, is_hasty=True)

        async def ask(address: str, is_near: bool) -> Sequence[Any]:
            if address == own.address:
                return await self._hints.on_hints(address)
            try:
                if is_near:
                    return list(await call(address, "hints", own.address))
                return await call(address, "queued", own.dc) > QUEUED_MS, False
            except DynomiteError:  # it says so with its first hint when it is back
                return False, False

        has_racks = len(self._topology.local_dc.racks) > 1
        nodes = [node for node in self._topology.nodes() if node.dc == own.dc or not has_racks]
        answers = await asyncio.gather(*(ask(node.address, node.dc == own.dc) for node in nodes))
        return any(one[0] for one in answers), any(one[1] for one in answers)

    async def _check_datastore(self) -> None:
        context, dialect = self._context, self._context.dialect
        identity = await self._store.ask(dialect.identity())
        if identity == self._identity:
            return
        path, unfinished = context.data_dir / IDENTITY, context.data_dir / UNFINISHED
        is_restored = (  # a managed datastore gets a new identity at each start of the node, and loads its files
            context.boot == 1 and context.datastore is not None and context.datastore.managed
            and bool(dialect.log_files) and not context.config.is_on_disk
            and context.config.datastore_persistence is not DatastorePersistence.NONE
        )  # fmt: skip
        has_changed = bool(self._identity) or (not is_restored and path.exists() and path.read_bytes() != identity)
        is_forced = context.config.warm_up is WarmUpMode.FORCE and context.boot == 1
        if context.config.warm_up is not WarmUpMode.OFF and (
            has_changed or is_forced or unfinished.exists() or await self._has_few_keys()
        ):
            log.warning("the datastore may have lost keys; a repair fills it from the other replicas")
            self.mark(DirtyReason.EMPTY)
            self._hints.tick()  # stores the mark before the evidence is gone
        path.write_bytes(identity)
        unfinished.unlink(missing_ok=True)
        self._identity = identity

    async def _has_few_keys(self) -> bool:
        assert self._topology is not None
        dialect = self._context.dialect
        asked = (self._ask(peer.address, dialect.count()) for peer in replicas(self._topology)[1])
        counts = [count for count in await asyncio.gather(*asked, return_exceptions=True) if isinstance(count, int)]
        return 2 * await self._store.ask(dialect.count()) < max(counts, default=0)

    async def _repair_doubtful(self) -> None:
        path = self._context.data_dir / DOUBTFUL_KEYS
        try:
            keys = [bytes(key) for key in msgpack.unpackb(path.read_bytes())]
        except (ValueError, TypeError, msgpack.UnpackException) as problem:
            log.error("%s cannot be read: %s; run `dynomite-mp repair`", path, problem)
            keys = []
        if await self._repair_keys(keys):
            path.unlink()

    async def copy(self, keys: Sequence[bytes], sources: Sequence[str]) -> list[bytes]:
        """Copy each key from the first of these replicas that answers. Return the keys that could not be copied."""
        dialect = self._context.dialect

        async def copy_one(key: bytes) -> bool:
            for source in sources:
                try:
                    value = await self._ask(source, dialect.value(key))
                    if value is not None and await self._store.ask(_executed(dialect.put(key, value))):
                        return True
                except DynomiteError as problem:
                    log.debug("a key cannot be copied from %s: %s", source, problem)
            return False

        copied = await asyncio.gather(*map(copy_one, keys))
        self._context.port.slab.count("key_copies_received", len(keys))
        return [key for key, is_copied in zip(keys, copied, strict=True) if not is_copied]

    async def _ask(self, address: str, question: Question[T]) -> T:
        """Ask another node's datastore. A Netflix Dynomite node is not asked, because it does not have the commands."""

        async def exchange(asked: Requests) -> list[Any]:
            extensions = [FORCED] * len(asked.payloads)
            replies = await self._calls.ask_many(
                address, asked.payloads, extensions=extensions, timeout_ms=2 * ANSWER_MS, is_hasty=True, is_ours=True
            )
            return [reply_of(self._context.dialect, reply) for reply, _ in replies]

        return await answer(question, exchange)


def _executed(commands: Sequence[bytes]) -> Question[bool]:
    replies = yield Requests(commands, len(commands))
    return not any(isinstance(reply, Exception) for reply in replies)


async def _agree(*_args: Any) -> bool:
    return True
