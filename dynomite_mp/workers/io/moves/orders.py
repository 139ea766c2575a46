"""The operator's orders about the topology: plan, apply, status, abort and lost. They come from the admin process.

order --> Survey to every node --> Facts --> replication.moves.review --> the Mover proposes the next map
"""

import asyncio
import json
from collections.abc import Callable, Collection, Coroutine
from typing import Any, Final

from dynomite_mp.config.values import HASH_SPACES, TOKEN_SPACE, InvalidValue, read_peer_address
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.topology import LARGEST_TOKEN
from dynomite_mp.protocol.log.moves import Envelope, Facts, Survey
from dynomite_mp.replication.moves import review
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.planner import ALL, Changes, selected
from dynomite_mp.replication.moves.status import only_copies, status_of
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.moves.inspection import Contents, inspect
from dynomite_mp.workers.io.moves.service import MoveService
from dynomite_mp.workers.io.path.request_path import RequestPath

SURVEY_S, AGREE_S = 3.0, 4.0
AGAIN_S, POLL_S = 0.5, 0.01
SETTINGS: Final = ("hash", "hash_tag", "data_store", "databases", "owns_empty_tags")
NO_MAJORITY: Final = "most nodes have not agreed in time", "try again; if nodes are dead, run dynomite-mp recover"


class Orders:
    def __init__(
        self,
        context: WorkerContext,
        path: RequestPath,
        service: MoveService,
        obstacle: Callable[[], str],
        keeps_strays: Callable[[], bool],
    ) -> None:
        self._obstacle = obstacle
        self._keeps_strays = keeps_strays
        self._context = context
        self._path = path
        self._service = service
        self._mover = service.mover
        self._loop = asyncio.get_running_loop()
        self._surveys: dict[int, tuple[str, dict[str, Facts]]] = {}  # by number: the address, and where to put it
        self._answering: set[int] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._lock = asyncio.Lock()
        service.mover.on_other = self._on_message

    def take(self, verb: str, text: str, give: Callable[[int, str], object]) -> None:
        """`give` gets an HTTP status, and a JSON document or a sentence."""

        async def carry_out() -> None:
            try:
                document = status_of(self._mover) if verb == "status" else await self._change(verb, text)
            except TopologyError as refusal:
                give(409, str(refusal))
            else:
                give(200, json.dumps(document, separators=(",", ":")))

        self.spawn(carry_out())

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self._path.command_path.make_way()

    async def _change(self, verb: str, text: str) -> dict[str, Any]:
        if not self._mover.is_member:
            raise TopologyError("this node is not a member of a cluster", "give the order at a member")
        async with self._lock:
            if verb == "abort":
                return await self._abort()
            if verb == "lost":
                return await self._declare_lost(text.split(","))
            plan, wanted = await self._plan(Changes.parse(text))
            if verb == "apply" and wanted is not None:
                if plan["refusal"]:
                    raise TopologyError(plan["refusal"])
                await self._agree(wanted)
                if wanted.target not in (self._mover.map.target, self._mover.map.nodes):
                    raise TopologyError("another change has begun first", "see dynomite-mp topology status")
            return plan

    async def _abort(self) -> dict[str, Any]:
        before = self._mover.map
        if not before.target:
            raise TopologyError("no change is under way", "after its switch, undo a change with another one")
        while self._mover.map.target:
            await self._agree(self._mover.map.aborted())
        if self._mover.map.nodes == before.target:
            raise TopologyError("the change has switched meanwhile", "undo it with another change")
        return status_of(self._mover)

    async def _declare_lost(self, addresses: Collection[str]) -> dict[str, Any]:
        """The admin process has checked that these nodes do not answer."""
        mover, end_s = self._mover, self._loop.time() + SURVEY_S + AGREE_S
        dead = {one for address, one in mover.map.ids.items() if address in addresses}
        mover.declare_lost(dead)
        self._service.wake()
        version = mover.map.version
        while mover.is_member and (mover.map.version == version or not dead.issubset(mover.map.dead)):
            if self._loop.time() > end_s:
                mover.order(None)
                raise TopologyError("the other nodes have not agreed in time", "name every dead node, and try again")
            await asyncio.sleep(POLL_S)
        mover.order(None)
        return status_of(mover)

    async def _agree(self, wanted: ClusterMap) -> None:
        end_s = self._loop.time() + AGREE_S
        if self._mover.map.version < wanted.version:
            self._mover.order(wanted)
            self._service.wake()
        while self._mover.map.version < wanted.version and self._loop.time() < end_s:
            await asyncio.sleep(POLL_S)
        self._mover.order(None)
        if self._mover.map.version < wanted.version:
            raise TopologyError(*NO_MAJORITY)

    async def _plan(self, changes: Changes) -> tuple[dict[str, Any], ClusterMap | None]:
        current, config = self._mover.map, self._context.config
        if current.target:
            raise TopologyError(
                "another change is under way",
                "wait for it, or run dynomite-mp topology abort. If a node is dead, run dynomite-mp recover",
            )
        members = [node.address for node in current.nodes]
        lost = {node.address for node in selected(current.nodes, changes.lost)}
        facts = await self._survey(members, lost)
        joining = {_address(one) for one in changes.add if one != ALL}
        if ALL in changes.add:
            joining |= {address for one in facts.values() for address in one.waiting}
        joining -= set(members)
        facts |= await self._survey(joining, ())
        node = self._service.log
        moved = node.homes() if node else {}
        homes = {name for home in config.homes for name in moved.get(home.rule, [home.datacenter])}
        gone = self._mover.outsiders.keys() - set(members)
        changes = changes._replace(add=tuple(sorted(joining)), remove=tuple(set(changes.remove) - gone))
        space = HASH_SPACES.get(config.hash, TOKEN_SPACE)
        wanted = review.reviewed(current, changes, facts, homes, space, self._service.nonce())
        return review.described(current, wanted, facts, space), wanted

    # ---- the survey

    async def _survey(self, addresses: Collection[str], lost: Collection[str]) -> dict[str, Facts]:
        """Raises TopologyError if a node does not answer that is not among the `lost`."""
        found: dict[str, Facts] = {}
        own = self._mover.map.layout.nodes[self._mover.id].address
        if own in addresses:
            found[own] = await self._facts(0, self._mover.map.cluster)
        numbers = {self._service.nonce(): address for address in addresses if address != own}
        self._surveys = {number: (address, found) for number, address in numbers.items()}
        end_s, again_s = self._loop.time() + SURVEY_S, 0.0
        while len(found) < len(addresses) and self._loop.time() < end_s:
            if self._loop.time() >= again_s:
                again_s = self._loop.time() + AGAIN_S
                for number in (number for number, address in numbers.items() if address not in found):
                    self._mover.send(numbers[number], Survey(number))
            await asyncio.sleep(POLL_S)
        self._surveys = {}
        for address in (one for one in addresses if one not in found and one not in lost):
            raise TopologyError(
                f"{address} does not answer: {self._service.links.problem_with(address)}",
                "keys move only while all nodes run this release with the log; name a dead node with --lost",
            )
        return found

    def _on_message(self, envelope: Envelope, message: Any) -> None:
        async def answer() -> None:
            facts = await self._facts(message.number, envelope.cluster)
            self._answering.discard(message.number)
            self._mover.answer(envelope, facts)

        if type(message) is Survey and message.number not in self._answering:
            self._answering.add(message.number)
            self.spawn(answer())
        elif type(message) is Facts and message.number in self._surveys:
            address, found = self._surveys[message.number]
            found[address] = message

    async def contents(self) -> Contents | None:
        return await inspect(self._context, self._path, self._service.datastore("", ((0, LARGEST_TOKEN),)))

    async def _facts(self, number: int, cluster: int) -> Facts:
        config, mover, contents = self._context.config, self._mover, await self.contents()
        objection = ""
        if contents is None:
            objection = "its datastore does not answer"
        elif mover.map.cluster not in (0, cluster):
            objection = "it has the map of another cluster; start it with an empty data_dir"
        elif obstacle := self._obstacle():
            objection = obstacle
        elif self._service.refuses and not self._context.port.slab.get("datastore_refused"):  # the review names those
            objection = "it serves no keys, and `status` there says why"
        elif mover.is_member and (unlisted := mover.unlisted):  # the first map would exclude them and their writes
            objection = f"its `dyn_seeds` lack {min(unlisted)}, which runs and has keys; list that node, or stop it"
        elif self._keeps_strays():
            objection = "it has stray_script_keys, and such keys cannot be moved"
        elif config.io_workers > 1 and mover.is_member and self._service.log is None:
            objection = "a cluster with one rack needs io_workers: 1 for its first change"
        waiting = [address for address, report in mover.outsiders.items() if not report.was_removed]
        own = contents or Contents([])
        return Facts(
            number, config.datacenter, config.rack, mover.is_member, review.places_of(mover.map),
            {name: str(getattr(config, name)) for name in SETTINGS}, objection, own.keys, own.size_bytes,
            mover.store.stored.has_leftovers, waiting, own.used_bytes, own.max_bytes, own.evicts, own.ids,
            own.last_database, own.missing_database, own.databases, only_copies(mover), mover.steps.has_started_empty,
            mover.steps.has_part_of_keys, own.kept_percent, mover.steps.may_have_evicted,
        )  # fmt: skip


def _address(text: str) -> str:
    try:
        return str(read_peer_address(text))
    except InvalidValue:
        raise TopologyError(f"{text!r:.100} is no peer address", "give host:port, as in dyn_listen, or all") from None
