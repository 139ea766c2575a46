"""The verdicts that command handlers return, and their access to keys, other io workers and the topology."""

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from dynomite_mp.config.reading import Config
from dynomite_mp.enums import Consistency
from dynomite_mp.errors import Fate
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.slots import Member
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.dnode.questions import ALL_NODES, ALL_NODES_LOCAL_ANSWERS, OWN_DATACENTER, OWN_NODE
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.categories import may_hang
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.databases import anchor, named
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.shards import Shard, ShardMap, member_of, shard_counts, shards_of
from dynomite_mp.workers.cluster_view import token_of
from dynomite_mp.workers.io.commands.compat_commands import CompatCommands
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.path.command_path import CommandPath
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts

log = logging.getLogger("dynomite_mp.io")

UNREAD_BYTES: Final = 32 << 20  # as client-output-buffer-limit of Redis
ANSWER_S: Final = 12.0  # a busy datastore may take seconds to respond again
LOGGED_POLL_S: Final = 0.001
TRIED_KEYS: Final = 10_000
LEADER_LOST: Final = error_line("outcome_unknown")
NO_DATASTORE: Final = (error_line("datastore_refused"), b"-LOADING ", b"-BUSY ")
PROBE: Final = request(b"TIME")  # the node would answer PING itself

T = TypeVar("T")


class Instead(NamedTuple):
    """A verdict: send this request in place of the client's."""

    request: bytes
    when_taken: Callable[[], None] | None = None
    """Called once the request is accepted and will not be dispatched again."""
    is_script: bool = False
    """The request may use keys that it does not name, so it keeps its order with the client's requests on any key."""
    then: Callable[[bytes], Coroutine[Any, Any, bytes]] | None = None
    """Turns the request's reply into the client's, as a task with `may_overlap`. An immediate refusal bypasses it."""
    holds_key: bool = False
    """The client's later requests on the same key wait for `then`, which may read or write it."""


class Later(NamedTuple):
    """A verdict: a task computes the reply."""

    task: Coroutine[Any, Any, bytes]
    may_overlap: bool = False
    """The task may run concurrently with other such tasks, and with the client's next requests."""
    is_prompt: bool = False
    """The task's first requests go ahead of all later requests of any client.

    It runs outside any asyncio.Task, so it may await futures but cannot use asyncio time-outs.
    """


Verdict = bytes | Instead | Later | None
"""A handler's result: the reply, an `Instead`, a `Later`, or None to follow the command table.

A request that has to wait is dispatched again, so a handler may have side effects only if it returns the reply itself.
"""
Handlers = dict[str, Callable[[Session, list[bytes]], Verdict]]


class CommandContext:
    """The services that all command handlers of one io worker share."""

    def __init__(self, command_path: CommandPath, broadcasts: Broadcasts, config: Config) -> None:
        self.command_path = command_path
        self.broadcasts = broadcasts
        self.config = config
        self.compat = CompatCommands()
        self.loop = asyncio.get_running_loop()
        self.is_alone = True
        self.has_one_owner = True  # every rack has a single node
        self.is_member = True
        self.successors: list[Member] = []  # where clients should go, if this node is no member and knows the map
        self.is_moving: Callable[[], bool] = lambda: False  # whether a topology change is copying keys
        self.has_objection: Callable[[], bool] = lambda: False  # see PlacementWatch.objection
        self.not_current: Callable[[], list[str]] = list  # the places of nodes that are no readers (service_watch)
        self.has_moved = False  # keys have been moved between nodes
        self.nodes = 1
        self.near: list[Node] = []  # the nodes of this datacenter
        self.remote: list[Node] = []
        self.positions = 0  # the keys of the replication log in this node's datastore
        self._topology: Topology | None = None
        self._shard_keys: dict[Shard, bytes] = {}
        broadcasts.handlers |= dict.fromkeys(("copies", "outbox"), lambda *_: None)  # see outbox_barrier
        self._tasks: set[asyncio.Task[Any]] = set()

    def swap(self, topology: Topology) -> None:
        sizes = [len(rack.nodes) for dc in topology.datacenters for rack in dc.racks]
        self.broadcasts.is_alone = sum(sizes) == 1
        self.has_moved = topology.local.generation > 0
        self.is_alone = sum(sizes) == 1 and not self.has_moved  # after a move it runs the log
        self.nodes = sum(sizes)
        self.has_one_owner = max(sizes) == 1
        self.command_path.plain_scripts.clear()
        self._topology, self._shard_keys = topology, {}
        self.near = [node for node in topology.nodes() if node.dc == topology.local.dc]
        self.remote = [node for node in topology.nodes() if node.dc != topology.local.dc]
        self.broadcasts.place = place_of(topology.local)
        self.positions = shard_counts(topology).get(topology.local, 0) if self.command_path.is_logged else 0

    def whom_to_tell(self, session: Session | None) -> str:
        """Address a broadcast for this client to all nodes. At a local level only this datacenter answers."""
        return self._audience(session.write_consistency if session else None, ALL_NODES_LOCAL_ANSWERS)

    def whom_to_ask(self, session: Session | None) -> str:
        """Address a question of this client: to this datacenter at a local level, or else to all nodes."""
        return self._audience(session.read_consistency if session else None, OWN_DATACENTER)

    def answering(self, whom: str) -> int:
        """Return how many nodes answer a broadcast to this audience if all of them are reachable."""
        return 1 if whom == OWN_NODE else self.nodes if whom == ALL_NODES else len(self.near)

    def _audience(self, level: Consistency | None, local: str) -> str:
        return ALL_NODES if level is Consistency.DC_EACH_SAFE_QUORUM else self.compat.audience(local)

    def send(self, session: Session | None, asked: bytes, database: int = 0) -> asyncio.Future[bytes]:
        """Send a request with the session's protocol and consistency levels, and return a future for the reply."""
        future: asyncio.Future[bytes] = self.loop.create_future()
        self.command_path.ask(asked, database, session, future)
        return future

    def ask(self, session: Session, *words: bytes | str | int) -> asyncio.Future[bytes]:
        """Send a command like `send`, in the session's database."""
        return self.send(session, request(*words), session.database)

    async def ask_datastore(self, session: Session | None, *words: bytes | str | int) -> bytes:
        """Send a command without keys to this node's datastore, or to a leader's if this one is down or unresponsive.

        A node without its datastore still serves keys, so it keeps its clients, and they need these commands too.
        The command must do no harm if it is executed twice.
        """
        own = self.send(session, asked := request(*words))
        if await self._is_answered(own):
            return await own
        reply = await self.read_at_leader(session, [anchor(0)], asked)
        return await own if fate(reply) & Fate.OPEN else reply

    async def change_datastore(self, asked: bytes) -> bytes:
        """Choose the datastore like `ask_datastore`, but before the request is sent, so that only one executes it."""
        if await self._is_answered(self.send(None, PROBE)):
            return await self.send(None, asked)
        return await self.send_transaction(None, [anchor(0)], transactions.READ, [asked])

    async def _is_answered(self, own: asyncio.Future[bytes]) -> bool:
        """Return whether the reply of this node's datastore counts. Without the log, no leader could answer."""
        if not self.command_path.is_logged:
            return True
        await asyncio.wait([own], timeout=self.config.peer_silence_ms / 1000)
        return own.done() and not own.result().startswith(NO_DATASTORE)

    async def send_transaction(
        self,
        session: Session | None,
        keys: Sequence[bytes],
        how: bytes,
        requests: Sequence[bytes] = (),
        watch: bytes = b"",
    ) -> bytes:
        """Send a transaction to the owner of `keys`."""
        if self.command_path.has_older_nodes:
            return error_line("older_nodes")
        return await self.send(session, self.wrap(keys, how, requests, watch))

    def wrap(self, keys: Sequence[bytes], how: bytes, requests: Sequence[bytes], watch: bytes = b"") -> bytes:
        """Return the request for a transaction. A single node routes by the first key, as it has all keys."""
        return transactions.wrap(keys[:1] if self.is_alone else keys, how, requests, watch)

    async def at_leader(self, session: Session, asked: bytes) -> bytes:
        """Run a request unchanged at the leader of its keys, or at the leader of its database if it has no keys."""
        keys, row = self.keys_of(session, asked), command_of(transactions.words_of(asked))
        if row is not None and row.access == "read":
            return await self.client_read_at_leader(session, keys, asked)
        return await self.send_transaction(session, keys, transactions.SINGLE, [asked])

    async def client_read_at_leader(self, session: Session, keys: Sequence[bytes], asked: bytes) -> bytes:
        """Run a client's own read at the leader. Only the log may send a slow one again, because it knows whether that
        read has hung a datastore."""
        if self.command_path.is_logged and may_hang(asked):
            return await self.send_transaction(session, keys, transactions.READ, [asked])
        return await self.read_at_leader(session, keys, asked)

    async def read_at_leader(self, session: Session | None, keys: Sequence[bytes], asked: bytes) -> bytes:
        """Run a read at the leader. If the leader is lost, retry for up to `timeout` from the first loss.

        One loss can fail several attempts, because each connection and each relaying node detects it separately.
        """
        until_s = math.inf
        while (reply := await self.send_transaction(session, keys, transactions.READ, [asked])) == LEADER_LOST:
            until_s = min(until_s, self.loop.time() + self.config.timeout / 1000)
            if self.loop.time() >= until_s:
                break
        return reply

    async def confirm_reads(self, session: Session, keys: Sequence[bytes] = (), *, is_here: bool = False) -> bytes:
        """Return the error that a read gets at the client's quorum level, or empty bytes.

        A listing comes from whichever replicas answer. At a partitioned node, those would be stale. Without `keys`,
        every shard of the client's database is asked, or with `is_here` those of this node.
        """
        if session.read_consistency is Consistency.DC_ONE or not self.command_path.is_logged:
            return b""
        assert self._topology is not None
        if not keys:
            me, named_shards = member_of(self._topology.local), self._key_of_each_shard().items()
            keys = [b""] if session.database else [key for one, key in named_shards if not is_here or me in one.members]
        return next(filter(is_error, await asyncio.gather(*(self.ask(session, b"EXISTS", key) for key in keys))), b"")

    def is_local(self, name: bytes) -> bool:
        """Return whether the key's empty hash tag keeps it outside the replication log."""
        return self.command_path.is_logged and token_of(self.config, name) is None

    def mixes_local_keys(self, names: Sequence[bytes]) -> bool:
        return len(names) > 1 and len(set(map(self.is_local, names))) > 1

    def _key_of_each_shard(self) -> dict[Shard, bytes]:
        assert self._topology is not None
        if not self._shard_keys:
            shards = shards_of(self._topology.local_dc)
            index_of = ShardMap(shards).index_of
            # Long names, because FNV maps all short ones to a small part of the token ring.
            for name in (b"%d" % number**5 for number in range(TRIED_KEYS)):
                if (token := token_of(self.config, name)) is not None:
                    self._shard_keys.setdefault(shards[index_of(token)], name)
                if len(self._shard_keys) == len(shards):
                    break
        return self._shard_keys

    async def ask_all(
        self, word: str, protocol: int, database: int, options: list[bytes], name: bytes | None = None
    ) -> bytes:
        """Let the replication process ask the nodes (replication.cluster_scan), and return the reply for the client.

        It asks only replicas of the key `name`, if that is given, or else of the database, if that is not 0.
        """
        if database and self.command_path.has_older_nodes:
            return error_line("older_nodes")
        await self.until_logged()
        name = anchor(database) if database else name
        token = None if name is None else token_of(self.config, name)
        reply: asyncio.Future[bytes] = self.loop.create_future()
        self.broadcasts.call((word, protocol, database, options, token, self.not_current()), ANSWER_S, reply.set_result)
        return await reply or error_line("call_lost")

    async def copies(self, serial: int | None, *, counts_failover: bool = False) -> tuple[int | None, int]:
        """See LogService.copies."""
        return next(map(tuple, await self.broadcasts.ask(OWN_NODE, "copies", serial, counts_failover)), (serial, 0))

    async def until_logged(self) -> None:
        """Waits until the datastores have the overwrites that this node has acknowledged, at most for `timeout`."""
        serial, end_s = None, self.loop.time() + self.config.timeout / 1000
        while self.command_path.is_logged and self.loop.time() < end_s:
            serial, copies = await self.copies(serial, counts_failover=True)
            if copies:
                return
            await asyncio.sleep(LOGGED_POLL_S)

    @property
    def generation(self) -> int:
        """The number of the cluster map, which rises when keys have moved."""
        return self._topology.local.generation if self._topology else 0

    def key_of_each_datastore(self) -> list[bytes]:
        """Return one key name of each shard, or none at all unless every node holds exactly one shard.

        During a topology change, a datastore may also hold copies from other shards.
        """
        topology = self._topology
        if topology is None or set(shard_counts(topology).values()) != {1} or self.is_moving():
            return []
        keys = list(self._key_of_each_shard().values())
        return keys if len(keys) == len(topology.local_rack.nodes) else []

    @property
    def marks_cursors(self) -> bool:
        """Whether cursors of HSCAN, SSCAN and ZSCAN name their datastore (protocol.redis.element_cursors)."""
        return not (self.is_alone or self.command_path.has_older_nodes)

    @staticmethod
    def keys_of(session: Session, asked: bytes) -> list[bytes]:
        """Return the keys that route a request as a transaction: its own keys, or else its database's anchor."""
        return [named(session.database, key) for key in frame_keys(asked).keys] or [anchor(session.database)]

    async def reply_by(self, session: Session, verdict: bytes | Instead | Later) -> bytes:
        if isinstance(verdict, bytes):
            return verdict
        if isinstance(verdict, Later):
            return await verdict.task
        if verdict.when_taken is not None:
            verdict.when_taken()
        reply = await self.send(session, verdict.request, session.database)
        return reply if verdict.then is None else await verdict.then(reply)

    def push(self, session: Session, message: bytes) -> None:
        """Queue a message behind the client's pending replies. Close a client that leaves too much unread."""
        if session.conn is None:
            return
        if session.conn.unread_bytes > UNREAD_BYTES:
            log.warning("%s closed: more than %d bytes of messages unread", session.address, UNREAD_BYTES)
            session.close()
        else:
            self.command_path.push(session.conn, message)

    def start(self, task: Coroutine[Any, Any, bytes], give: Callable[[bytes], None]) -> None:
        """Start the task of a `Later`. The client gets a reply even if the task fails."""

        async def run() -> None:
            try:
                give(await task)
            except Exception:
                give(error_line("internal"))
                raise

        self.spawn(run())

    def start_promptly(self, task: Coroutine[Any, Any, bytes], give: Callable[[bytes], None]) -> None:
        """Start a task like `start`, but run it up to its first wait before returning. The reply is given later."""

        def go_on(awaited: object = None) -> None:
            try:
                task.send(None).add_done_callback(go_on)
                return
            except StopIteration as end:
                reply = end.value
            except Exception:
                log.exception("what was done for a client has failed")
                reply = error_line("internal")
            if awaited is None:
                self.loop.call_soon(give, reply)
                self.command_path.make_way()
            else:
                give(reply)

        go_on()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        self.command_path.make_way()
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception():
            log.error("what was done for a client has failed", exc_info=task.exception())
