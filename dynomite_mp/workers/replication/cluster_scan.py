"""Answers commands that need the keys of more than one datastore: those that scan, list or count keys.

    client --> io worker --PEER_CALL--> answer(word) --calls--> each node of a rack: its own datastore --> one reply

Keys are read from the nodes of one rack, the nearest that is up to date. A node that is stale or unreachable is
replaced by one with the same tokens in another rack of its datacenter. Another datacenter is asked only if that does
not give a complete rack here. In a partial partition, a node that reaches better replicas answers the whole command.

A cursor holds the whole position of the scan, so a client can continue at any node. From high bits to low:

    the datastore's own cursor | checksum of the datastore's identity (8 bits) | number of the node (14 bits)

Nodes are numbered from 1, sorted by datacenter, rack and token. Cursor 0 starts and ends a scan. Each generation of the
cluster map numbers them from elsewhere, so a scan starts again when keys have moved.

A restarted datastore has a different key order, so its part of the scan starts again. So does the part of a node that
is replaced. In a rack with other tokens, the whole scan starts again. Keys may then be returned twice, but no key that
existed throughout is left out.

A database from 1 up is on one node of each rack, so only that node is asked. The same holds for a scan of the elements
of one key, whose cursor is described in protocol.redis.element_cursors.

Not here: commands that go to the owners of keys (workers.io.path).
"""

import asyncio
import itertools
import logging
import random
import zlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple, TypeVar

from dynomite_mp.datastore.dialect import reply_of
from dynomite_mp.datastore.question import DatastoreUnreachable, ElementPage, Question, Refused, Requests, answer
from dynomite_mp.errors import WIRE_ERRORS, DynomiteError
from dynomite_mp.membership import places
from dynomite_mp.membership.continuum import Continuum, continuum_of
from dynomite_mp.membership.topology import Node, Rack, Topology
from dynomite_mp.workers.calls.peer_calls import CallError, PeerCalls
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

ANSWER_MS: Final = 10_000
STATE_MS: Final = 1000
SILENT_S: Final = 0.5  # after so long without an answer, a node or datastore is checked or passed over
AWAY_S, AGAIN_S = 3.0, 0.1  # connections may be lost for a moment
NODE_BITS, MARK_BITS = 14, 8
GENERATIONS, GENERATION_NODES = 31, 512  # their product fits NODE_BITS
WHOLE, SILENT, DOUBTED, INCOMPLETE, AWAY = 0, 0.5, 0.75, 1, 2
"""A node's state for a scan: up to date, the same with an unresponsive datastore, up to date only by its own account,
possibly missing writes, or unreachable. Earlier releases round SILENT down."""
LOST: Final = 0, WIRE_ERRORS["datastore_refused"].line

T = TypeVar("T")


class Scope(NamedTuple):
    """The keys that a client asks about."""

    database: int
    token: int | None
    """If given, only the replicas of this token hold those keys."""
    doubted: Sequence[str] = ()
    """The places of nodes that are behind by their leader's account. A partitioned node does not know that itself."""
    may_relay: bool = False


class BetterPlacedError(Exception):
    """The node at the address in `args` reaches replicas that are more current."""


class ClusterScan:
    """Answers commands over all keys by asking the nodes of one rack.

    `connect()` makes a client of the local datastore. `is_incomplete()` returns whether that datastore may be missing
    writes.
    """

    def __init__(
        self,
        calls: PeerCalls,
        connect: Callable[[], StoreClient],
        is_incomplete: Callable[[], bool],
    ) -> None:
        self._calls = calls
        self._connect = connect
        self._is_incomplete = is_incomplete
        self._pages = connect()
        self._dialect = self._pages.dialect
        self._topology: Topology | None = None
        self._racks: list[tuple[Rack, Continuum]] = []  # the own rack first, then its datacenter, then the others
        self._last_scanned: dict[frozenset[Node], Node] = {}  # for each set of replicas
        self._has_databases = False
        self.positions: dict[Node, int] = {}  # the keys of the replication log in each node's database 0
        self.token_of: Callable[[bytes], int | None] = lambda _key: None  # None: the key has no owner
        self._words: dict[str, Callable[[Scope, Sequence[bytes]], Awaitable[Any]]] = {
            "count": partial(self._anew, self._count),
            "keys": partial(self._anew, self._keys),
            "any_key": partial(self._anew, self._any_key),
            "page": partial(self._anew, self._page),
            "elements": partial(self._anew, self._elements),
            "databases": partial(self._anew, self._databases),
            "tallies": partial(self._anew, self._tallies),
        }
        calls.handlers["end_script"] = self._end_own_script
        calls.handlers["lacks_keys"] = self._misses_keys
        calls.handlers["page"] = self._own_page
        calls.handlers["best_state"] = self._best_state
        calls.handlers["list_keys"] = partial(self.answer, may_relay=False)

    def swap(self, topology: Topology) -> None:
        self._topology = topology
        local, *remote = topology.datacenters
        place = local.racks.index(topology.local_rack)
        racks = [*local.racks[place:], *local.racks[:place], *(rack for dc in remote for rack in dc.racks)]
        self._racks = [(rack, continuum_of(rack)) for rack in racks]
        self._last_scanned.clear()

    def close(self) -> None:
        self._pages.close()

    async def answer(
        self, word: str, protocol: int, database: int, options: Sequence[bytes], token: int | None = None,
        doubted: Sequence[str] = (), *, may_relay: bool = True,
    ) -> bytes:  # fmt: skip
        """Run the operation named `word`, and return the encoded reply for the client."""
        if word in ("end_script", "end_local_script"):
            return await self._end_script(options, is_local=word == "end_local_script")
        try:
            try:
                scope = Scope(database, token, doubted, may_relay)
                return self._dialect.told(await self._words[word](scope, options), protocol)
            except BetterPlacedError as better:
                asked = word, protocol, database, list(options), token, doubted
                return bytes(await self._calls.call(better.args[0], "list_keys", *asked, timeout_ms=ANSWER_MS))
        except Refused as refusal:
            return self._dialect.refused(refusal.detail)
        except DynomiteError as problem:
            log.warning("what a client asked of all nodes has failed: %s", problem)
            return self._dialect.refused(f"ERR dynomite-mp: {problem}")

    # ---- whom to ask

    async def _anew(self, ask: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Call `ask`, and retry for up to AWAY_S: a node may become unreachable after it was chosen."""
        clock = asyncio.get_running_loop().time
        end_s = clock() + AWAY_S
        while True:
            try:
                return await ask(*args)
            except (CallError, DatastoreUnreachable) as problem:
                if clock() > end_s:
                    raise
                log.info("all nodes are asked again: %s", problem)
            await asyncio.sleep(AGAIN_S)

    def _holders(self, scope: Scope) -> list[Sequence[Node]]:
        """Return for each rack, nearest first, the nodes that together hold the keys."""
        if scope.token is None:
            return [rack.nodes for rack, _ in self._racks]
        return [(rack.nodes[continuum.owner(scope.token)],) for rack, continuum in self._racks]

    async def _rack(self, scope: Scope) -> Sequence[Node]:
        """Return the nearest holders that are all up to date, or else the nearest that all answer."""
        end_s = asyncio.get_running_loop().time() + AWAY_S
        while True:
            state, nodes = await self._best_rack(scope)
            if state >= DOUBTED:
                await self._relay_if_better(scope, state)
            if state != AWAY:
                return nodes
            if asyncio.get_running_loop().time() > end_s:
                raise CallError("in no rack all nodes answer", "see dynomite-mp status")
            await asyncio.sleep(AGAIN_S)

    async def _best_rack(self, scope: Scope) -> tuple[float, Sequence[Node]]:
        found: tuple[float, Sequence[Node]] = AWAY, ()
        asked: list[tuple[Sequence[Node], list[float]]] = []
        for nodes in self._holders(scope):
            asked.append((nodes, await asyncio.gather(*(self._state_of(node, scope) for node in nodes))))
            near = ((rack, states) for rack, states in asked if rack[0].dc == nodes[0].dc)
            alike = ((rack, states) for rack, states in near if _divide_alike(scope, rack, nodes))
            spots = zip(*(zip(states, rack, strict=True) for rack, states in alike), strict=True)
            states, chosen = zip(*(min(replicas, key=itemgetter(0)) for replicas in spots), strict=True)
            found = min(found, (max(states), chosen), key=itemgetter(0))
            if found[0] == WHOLE:
                break
        return found

    async def _best_state(self, database: int, token: int | None, doubted: Sequence[str]) -> float:
        return (await self._best_rack(Scope(database, token, doubted)))[0]

    async def _relay_if_better(self, scope: Scope, own_state: float) -> None:
        """Raise BetterPlacedError if another node of this datacenter finds a better state of the scope's replicas."""

        async def state_at(node: Node) -> float:
            try:
                if await self._staleness(node) == AWAY:
                    return AWAY
                return float(await self._calls.call(node.address, "best_state", *scope[:3]))
            except CallError:  # an earlier release does not know the question
                return AWAY

        assert self._topology is not None
        near = (node for rack in self._topology.local_dc.racks for node in rack.nodes)
        others = [node for node in near if scope.may_relay and not node.is_local]
        for node, state in zip(others, await asyncio.gather(*map(state_at, others)), strict=True):
            if state < own_state:
                raise BetterPlacedError(node.address)

    async def _state_of(self, node: Node, scope: Scope) -> float:
        return max(await self._staleness(node), DOUBTED if places.place_of(node) in scope.doubted else WHOLE)

    async def _staleness(self, node: Node) -> float:
        if node.is_local:
            return await self._misses_keys()
        try:
            return float(await self._calls.call(node.address, "lacks_keys", timeout_ms=STATE_MS, is_hasty=True))
        except CallError:
            return AWAY

    async def _misses_keys(self) -> float:
        if self._is_incomplete():
            return INCOMPLETE
        try:
            async with asyncio.timeout(SILENT_S):
                await self._pages.ask(self._dialect.identity())
        except (TimeoutError, DatastoreUnreachable):
            return SILENT
        return WHOLE

    async def _while_usable(self, node: Node, asked: Awaitable[T], worst: float = INCOMPLETE) -> T:
        """Wait for a node's answer. Raise CallError as soon as its state is worse than `worst`."""
        task = asyncio.ensure_future(asked)
        try:
            while not (await asyncio.wait([task], timeout=SILENT_S))[0]:
                if await self._staleness(node) > worst and not task.done():
                    raise CallError(f"{node.address} does not answer")
            return task.result()
        finally:
            task.cancel()

    async def _ask(self, node: Node, question: Question[T], worst: float = INCOMPLETE) -> T:
        async def exchange(asked: Requests) -> list[Any]:
            replies = await self._calls.ask_many(node.address, asked.payloads, timeout_ms=ANSWER_MS, is_hasty=True)
            return [reply_of(self._dialect, reply) for reply, _ in replies]

        asked = self._pages.ask(question) if node.is_local else answer(question, exchange)
        return await self._while_usable(node, asked, worst)

    async def _ask_rack(self, scope: Scope, ask: Callable[[], Question[T]]) -> list[T]:
        return await asyncio.gather(*(self._ask(node, ask()) for node in await self._rack(scope)))

    async def _check_database(self, database: int) -> None:
        """Refuse to list the keys of database 0 as those of another one."""
        if database and not self._has_databases:
            if await self._pages.ask(self._dialect.ignores_databases()):
                raise Refused(WIRE_ERRORS["datastore_ignores_select"].text[1:])
            self._has_databases = True

    # ---- keys

    async def _count(self, scope: Scope, _options: Sequence[bytes]) -> int:
        return sum((await self._counts(scope)).values())

    async def _counts(self, scope: Scope) -> dict[Node, int]:
        nodes = await self._rack(scope)
        sizes = await asyncio.gather(*(self._ask(node, self._dialect.sizes()) for node in nodes))
        hidden = {} if scope.database else self.positions
        found = zip(nodes, sizes, strict=True)
        return {node: max(own.get(scope.database, 0) - hidden.get(node, 0), 0) for node, own in found}

    async def _databases(self, scope: Scope, _options: Sequence[bytes]) -> list[int]:
        """Return the numbers of the databases that may have keys."""
        return sorted({database for sizes in await self._ask_rack(scope, self._dialect.sizes) for database in sizes})

    async def _tallies(self, scope: Scope, _options: Sequence[bytes]) -> list[list[int]]:
        """Return for each database its number, its key count, its count of expiring keys, and their mean ms to live."""
        nodes = await self._rack(scope)
        found = await asyncio.gather(*(self._ask(node, self._dialect.tallies()) for node in nodes))
        rows = []
        for number in sorted({number for one in found for number in one}):
            keys, expiring, left_ms = map(sum, zip(*(one[number] for one in found if number in one), strict=True))
            keys -= 0 if number else sum(self.positions.get(node, 0) for node in nodes)
            if keys > 0:
                rows.append([number, keys, expiring, left_ms // max(expiring, 1)])
        return rows

    async def _keys(self, scope: Scope, options: Sequence[bytes]) -> Sequence[bytes]:
        nodes = await self._rack(scope)
        if any(node.is_local for node in nodes):
            await self._check_database(scope.database)
        asked = (self._ask(node, self._dialect.matching(scope.database, options)) for node in nodes)
        found = (self._owned(node, scope, keys) for node, keys in zip(nodes, await asyncio.gather(*asked), strict=True))
        return list(dict.fromkeys(itertools.chain.from_iterable(found)))

    def _owned(self, node: Node, scope: Scope, keys: Sequence[bytes]) -> list[bytes]:
        """Leave out the keys that a former owner has not deleted yet. Clients may have deleted them since."""
        if not node.generation or scope.token is not None:
            return list(keys)
        rack, continuum = next(one for one in self._racks if (one[0].dc, one[0].name) == (node.dc, node.rack))
        tokens = zip(keys, map(self.token_of, keys), strict=True)
        return [key for key, token in tokens if token is None or rack.nodes[continuum.owner(token)] == node]

    async def _any_key(self, scope: Scope, _options: Sequence[bytes]) -> bytes | None:
        """Return a random key. Nodes are weighted by their key count, so all keys are equally likely."""
        counts = await self._counts(scope)
        if not any(counts.values()):  # Kvrocks reports 0 although it has keys
            keys = await asyncio.gather(*(self._ask(node, self._dialect.any_key(scope.database)) for node in counts))
            return random.choice([key for key in keys if key is not None] or [None])
        (node,) = random.choices(list(counts), list(counts.values()))
        return await self._ask(node, self._dialect.any_key(scope.database))

    async def _page(self, scope: Scope, options: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
        if not options[0].isdigit():
            raise Refused(WIRE_ERRORS["invalid_cursor"].text[1:])
        after, keys = await self._page_at(scope, int(options[0]), options[1:])
        return b"%d" % after, keys

    async def _page_at(self, scope: Scope, cursor: int, options: Sequence[bytes]) -> tuple[int, list[bytes]]:
        assert self._topology is not None
        ordered = sorted(self._topology.nodes(), key=place_of)
        first = 1 + self._topology.local.generation % GENERATIONS * GENERATION_NODES
        numbers = {node.address: number for number, node in enumerate(ordered, first)}
        racks = self._holders(scope)
        spots = {numbers[node.address]: (rack, place) for rack in racks for place, node in enumerate(rack)}
        rack: Sequence[Node]
        rack, place = spots.get(cursor % (1 << NODE_BITS), ((), 0))
        inner = cursor >> NODE_BITS
        found = await self._page_of(rack[place], scope.database, inner, options, is_chosen=False) if rack else None
        if found is None:
            chosen = await self._rack(scope)
            if not _divide_alike(scope, chosen, rack):
                place, inner = 0, 0
            elif chosen[place] != rack[place]:
                inner = 0
            rack = chosen
            found = await self._page_of(rack[place], scope.database, inner, options, is_chosen=True)
        if found is None:
            raise CallError(f"{rack[place].address} does not answer")
        after, mark, keys = found
        keys = self._owned(rack[place], scope, keys)
        if after:
            return (after << MARK_BITS | mark) << NODE_BITS | numbers[rack[place].address], keys
        return (numbers[rack[place + 1].address] if place + 1 < len(rack) else 0), keys

    async def _page_of(
        self, node: Node, database: int, cursor: int, options: Sequence[bytes], *, is_chosen: bool
    ) -> tuple[int, int, list[bytes]] | None:
        """Read one page from a node. Return None if it does not answer, or if another rack may have more keys."""
        args: list[Any] = [cursor >> MARK_BITS, cursor % (1 << MARK_BITS), list(options), is_chosen]
        args += [database] if database else []  # older nodes do not take this argument
        try:
            if node.is_local:
                found = await self._own_page(*args)
            else:
                asked = self._calls.call(node.address, "page", *args, timeout_ms=ANSWER_MS, is_hasty=True)
                found = await self._while_usable(node, asked)
        except (CallError, DatastoreUnreachable) as problem:
            log.info("keys are read elsewhere: %s", problem)
            return None
        if isinstance(found, str):
            raise Refused(found)
        return found if found is None else (found[0], found[1], found[2])

    async def _own_page(
        self, inner: int, mark: int, options: Sequence[bytes], is_chosen: bool, database: int = 0
    ) -> tuple[int, int, list[bytes]] | str | None:
        """Read the local page after the cursor `inner`, which came from the datastore whose identity has checksum
        `mark`.

        Return a refusal as text. Unless `is_chosen`, return None if this datastore is stale or has another identity.
        """
        if not is_chosen and self._is_incomplete():
            return None
        assert self._topology is not None
        # A scan that has begun stays with a datastore that is only busy, because it would start again at another one.
        identity = await self._ask(self._topology.local, self._dialect.identity(), INCOMPLETE if is_chosen else SILENT)
        own_mark = zlib.crc32(identity) % (1 << MARK_BITS)
        is_same = not inner or mark == own_mark
        if not (is_chosen or is_same):
            return None
        try:
            await self._check_database(database)
            after, keys = await self._pages.ask(self._dialect.page_as_asked(database, inner if is_same else 0, options))
        except Refused as refusal:
            return refusal.detail
        return after, own_mark, keys

    # ---- the elements of one key

    async def _elements(self, scope: Scope, options: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
        """Continue at the replica that the cursor names. If none can continue, start again at the nearest one.

        `options` are the command, the key, the cursor and the client's own options.
        """
        assert self._topology is not None
        replicas = [self._topology.local] if scope.token is None else [node for (node,) in self._holders(scope)]
        if options[2] != b"0":  # so that not every page waits for a nearer replica that is unresponsive
            likely = self._last_scanned.get(frozenset(replicas))
            replicas.sort(key=lambda node: node != likely)
        for worst in (WHOLE if options[2] == b"0" else SILENT, INCOMPLETE):
            if worst == INCOMPLETE and scope.token is not None:
                await self._rack(scope)  # another node may reach a replica that is up to date
            others = []
            for node in replicas:
                is_fit = await self._state_of(node, scope) <= worst
                if is_fit and (page := await self._elements_at(node, options, worst)):
                    if page.is_continued:
                        self._last_scanned[frozenset(replicas)] = node
                        return page.cursor, page.elements
                    others.append(node)
            for node in others:
                if page := await self._elements_at(node, options, worst, restarts=True):
                    self._last_scanned[frozenset(replicas)] = node
                    return page.cursor, page.elements
        raise CallError("no replica of the key answers", "see dynomite-mp status")

    async def _elements_at(
        self, node: Node, options: Sequence[bytes], worst: float, *, restarts: bool = False
    ) -> ElementPage | None:
        try:
            return await self._ask(node, self._dialect.element_page(options, restarts=restarts), max(worst, SILENT))
        except (CallError, DatastoreUnreachable) as problem:
            log.info("elements are read elsewhere: %s", problem)
            return None

    # ---- scripts

    async def _end_script(self, options: Sequence[bytes], *, is_local: bool) -> bytes:
        """Kill the running script in every datastore of the cluster, or with `is_local` of this datacenter.

        Each datastore gets a new connection, because those of the io workers may be blocked behind the script.
        """
        assert self._topology is not None
        nodes = (node for node in self._topology.nodes() if not is_local or node.dc == self._topology.local.dc)
        asked = (self._end_script_at(node.address, options) for node in nodes)
        return max(await asyncio.gather(*asked))[1]

    async def _end_script_at(self, address: str, options: Sequence[bytes]) -> tuple[int, bytes]:
        try:
            if address == self._calls.local_address:
                return await self._end_own_script(*options)
            rank, reply = await self._calls.call(address, "end_script", *options, timeout_ms=ANSWER_MS, is_hasty=True)
        except DynomiteError as problem:
            log.info("no script is ended at %s: %s", address, problem)
            return LOST
        return rank, reply

    async def _end_own_script(self, kind: bytes = b"") -> tuple[int, bytes]:
        store = self._connect()
        try:
            return await store.ask(store.dialect.end_script(kind == b"function"))
        finally:
            store.close()


def _divide_alike(scope: Scope, nodes: Sequence[Node], others: Sequence[Node]) -> bool:
    """Return whether the holders of two racks have the same keys, node by node."""
    if scope.token is not None:
        return len(nodes) == len(others)
    return [node.tokens for node in nodes] == [node.tokens for node in others]


def place_of(node: Node) -> tuple[str, str, int]:
    return node.dc, node.rack, node.tokens[0]
