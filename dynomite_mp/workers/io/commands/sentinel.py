"""Every node is a Redis Sentinel: SENTINEL, its events, and the role that ROLE and INFO report.

The "master" is a node that can serve (workers.io.service_watch). A client asks one node and connects to another, so the
nodes tell each other which hosts use Sentinel.

Invariants:
- all nodes name the same master for a client host, so a client that listens to several Sentinels sees one history;
- a reply names a node only after that node knows the client's host, because a partition may keep it from learning it;
- events go out in order and in batches, because this worker must keep answering the other nodes during a failover;
- a node that cannot serve names no master, and closes the connections of the hosts that use Sentinel;
- its Sentinel port then refuses connections (workers.io.listeners), and closes those that ask for the address;
- those hosts get a closed connection in place of that node's errors, which workers such as Celery's take as fatal;
- a node that still serves some shards sends its errors, because a library repeats a whole pipeline after a close;
- that node also closes any other client after refusing it, because a client may have asked from another address;
- with `load_balancer`, every client gets a closed connection in place of those errors, and none keeps waiting;
- a subscriber that may be moved in any of these ways is closed after a lost message, as in a failover of Redis;
- every other host sees a master at every node, because some libraries refuse to write to a replica.
"""

import asyncio
import hashlib
import logging
import socket
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.replies import Error, Reply, Status, encode_reply, error_line, no_array
from dynomite_mp.replication.serving import master_for
from dynomite_mp.workers.io.commands.blocking import BlockedClients
from dynomite_mp.workers.io.commands.channels import PATTERN, Channels
from dynomite_mp.workers.io.commands.context import LEADER_LOST, CommandContext, Handlers, Later, Verdict
from dynomite_mp.workers.io.commands.sentinel_events import CHANNELS, SWITCH_MASTER, Named, events_between
from dynomite_mp.workers.io.commands.sentinel_hosts import SentinelHosts, host_of, is_own_client
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.peers.relay import MISSED
from dynomite_mp.workers.io.service_watch import LOOK_S, STARTING, STOPPING, Outlook, Peer, ServiceWatch, own_contact

log = logging.getLogger("dynomite_mp.io")

NO_SUCH_MASTER: Final = Error("ERR No such master with that name")
TELL_WAIT_S: Final = 0.05  # clients give a Sentinel as little as 0.1 s
SWEEP_S: Final = 0.25
TELL_SILENCES: Final = 2  # a node that is still reachable after that is not partitioned
SUBSCRIBERS_AT_ONCE: Final = 32
WITHOUT_QUORUM: Final = frozenset(map(error_line, ("no_leader", "no_majority", "outcome_unknown")))
NO_MEMBER: Final = error_line("no_member")
REFUSALS: Final = WITHOUT_QUORUM | {NO_MEMBER, error_line("state_forbids")}
NAMES_MASTER: Final = frozenset({b"get-master-addr-by-name", b"master", b"masters"})
HELP: Final = (
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:", "CKQUORUM <master-name>",
    "GET-MASTER-ADDR-BY-NAME <master-name>", "MASTER <master-name>", "MASTERS", "MYID", "REPLICAS <master-name>",
    "SENTINELS <master-name>", "HELP",
)  # fmt: skip

Answer = Callable[[Session, Outlook, str], Reply]


class Sentinel:
    """The Sentinel of one io worker."""

    def __init__(
        self,
        context: CommandContext,
        watch: ServiceWatch,
        channels: Channels,
        blocked: BlockedClients,
        is_cluster_client: Callable[[Session], bool],
        data_dir: Path | None,
    ) -> None:
        self._context = context
        self._watch = watch
        self._channels = channels
        self._blocked = blocked
        self._is_cluster_client = is_cluster_client
        self._hosts = SentinelHosts(context, data_dir=data_dir)
        self._announced = Outlook()  # the last one that had a master
        self._has_master = False
        self._unannounced: deque[tuple[Session, Outlook, Outlook, bool]] = deque()  # before, after, was down
        self._sweep: asyncio.Task[None] | None = None
        self._refused: set[str] = set()  # the addresses of the clients that the next sweep closes
        self._with_name: dict[bytes, Answer] = {
            b"get-master-addr-by-name": self._address,
            b"master": self._master,
            b"replicas": self._replicas,
            b"sentinels": self._sentinels,
            b"ckquorum": _quorum,
        }
        self._without_name: dict[bytes, Callable[[Session, Outlook], Reply]] = {
            b"masters": lambda session, outlook: [self._master(session, outlook, name) for name in self.names],
            b"myid": lambda _, outlook: _run_id(outlook.me),
            b"help": lambda *_: [Status(line) for line in HELP],
        }
        self.handlers: Handlers = {"sentinel": self._answer}
        watch.on_change = self._on_change
        context.broadcasts.handlers[MISSED] = self._close_subscribers

    @property
    def names(self) -> tuple[str, ...]:
        names = self._context.config.sentinel_masters
        return (names,) if isinstance(names, str) else names

    def tick(self) -> None:
        self._hosts.follow(self._watch.outlook)
        self._hosts.tick()
        for session in self._channels.subscribers_of(SWITCH_MASTER, with_patterns=False):
            self._hosts.add(host_of(session))
        self._close_clients_soon()

    # ---- what ROLE and INFO report

    def is_replica_for(self, session: Session, outlook: Outlook) -> bool:
        """Return whether this client must not take this node for its master."""
        host = host_of(session)
        if outlook.obstacle:
            return host in self._hosts
        return self._hosts.expects_replicas(host) and master_for(host, outlook.masters) != outlook.me

    def master_of(self, session: Session, outlook: Outlook) -> Peer | None:
        return outlook.peer(master_for(host_of(session), outlook.masters))

    def address_of(self, session: Session, peer: Peer) -> tuple[str, int]:
        """A client with TLS gets the TLS port."""
        contact, has_tls = peer.contact, session.conn is not None and session.conn.tls is not None
        port = contact.tls_port or contact.port if has_tls else contact.port or contact.tls_port
        return contact.host or _local_host(session), port

    # ---- SENTINEL

    def _answer(self, session: Session, words: list[bytes]) -> Verdict:
        verb = words[1].lower().replace(b"primaries", b"masters").replace(b"primary", b"master")
        verb = b"replicas" if verb == b"slaves" else verb
        if verb not in self._with_name and verb not in self._without_name:
            return error_line("sentinel_subcommand", words[1])
        if len(words) != 2 + (verb in self._with_name):
            return b"-ERR wrong number of arguments for 'sentinel|%b' command\r\n" % verb
        outlook = self._watch.look()
        if verb in self._without_name and verb not in NAMES_MASTER:
            return self._reply(session, outlook, verb, "")
        name = words[-1].decode(errors="replace")
        if verb in self._with_name and name not in self.names:
            return no_array(session.protocol) if verb.startswith(b"get-") else encode_reply(NO_SUCH_MASTER, 2)
        told = self._hosts.add(host_of(session), wants_replicas=verb == b"replicas")
        if self._uninformed(session, outlook, verb) or (verb == b"replicas" and not told.done()):
            return Later(self._after_informing(session, verb, name, told))
        return self._reply(session, outlook, verb, name)

    def _reply(self, session: Session, outlook: Outlook, verb: bytes, name: str) -> bytes:
        if verb in self._without_name:
            return encode_reply(self._without_name[verb](session, outlook), session.protocol)
        if verb == b"master" and self.master_of(session, outlook) is None:
            return error_line("no_master")  # node-redis asks the next Sentinel only after an error
        reply = self._with_name[verb](session, outlook, name)
        if reply is None and session.is_at_sentinel:  # Predis keeps its connection, and takes null as final
            session.close()
            return b""
        return no_array(session.protocol) if reply is None else encode_reply(reply, session.protocol)

    def _uninformed(self, session: Session, outlook: Outlook, verb: bytes) -> list[Peer]:
        """Return the other nodes that the reply would name, and that may not know the client's host."""
        if self._context.command_path.has_older_nodes:  # they take no broadcasts
            return []
        master = self.master_of(session, outlook) if verb in NAMES_MASTER else None
        named = self._readers(session, outlook) if verb == b"replicas" else [master] if master else []
        return self._hosts.uninformed(host_of(session), (one for one in named if one.member != outlook.me))

    async def _after_informing(
        self, session: Session, verb: bytes, name: str, told: asyncio.Future[list[None]]
    ) -> bytes:
        """Wait until each node of the reply has confirmed the client's host, or a failover has replaced that node.

        A node that stays reachable for the log is named in the end, even if it does not confirm.
        """
        context, host = self._context, host_of(session)
        until_s = context.loop.time() + TELL_SILENCES * context.config.peer_silence_ms / 1000
        if verb == b"replicas":
            await asyncio.wait([told], timeout=TELL_WAIT_S)
        while peers := self._uninformed(session, self._watch.outlook, verb):
            for peer in peers:
                if peer.is_reachable and context.loop.time() > until_s:
                    self._hosts.count_as_informed(host, peer)
            asked = [context.spawn(self._hosts.inform(host, peer)) for peer in peers]
            await asyncio.wait(asked, timeout=LOOK_S)
        return self._reply(session, self._watch.outlook, verb, name)

    def _address(self, session: Session, outlook: Outlook, _name: str) -> Reply:
        master = self.master_of(session, outlook)
        return list(map(str, self.address_of(session, master))) if master else None

    def _master(self, session: Session, outlook: Outlook, name: str) -> Reply:
        """Without a master, MASTERS lists this node as one that is down. Clients then ask the next Sentinel."""
        master = self.master_of(session, outlook)
        shown = master or outlook.peer(outlook.me) or Peer(outlook.me, own_contact(self._context.config))
        flags = "master" if master else "s_down,o_down,master"
        return self._instance(shown, self.address_of(session, shown), flags) | {
            "name": name,
            "role-reported": "master",
            "config-epoch": str(max((shard.epoch for shard in outlook.shards), default=0)),
            "num-slaves": str(len(self._readers(session, outlook))),
            "num-other-sentinels": str(sum(peer.member != outlook.me for peer in outlook.peers)),
            "quorum": str(len(outlook.peers) // 2 + 1),
            "failover-timeout": str(self._context.config.timeout),
            "parallel-syncs": "1",
        }

    def _readers(self, session: Session, outlook: Outlook) -> list[Peer]:
        master = self.master_of(session, outlook)
        return [peer for peer in outlook.peers if master and peer.is_reader and peer is not master]

    def _replicas(self, session: Session, outlook: Outlook, _name: str) -> Reply:
        master = self.master_of(session, outlook)
        host, port = self.address_of(session, master) if master else ("?", 0)
        link = {
            "role-reported": "slave", "master-link-down-time": "0", "master-link-status": "ok", "master-host": host,
            "master-port": str(port), "slave-priority": "100", "replica-announced": "1",
        }  # fmt: skip
        return [
            self._instance(one, self.address_of(session, one), "slave") | link | {"slave-repl-offset": str(one.offset)}
            for one in self._readers(session, outlook)
        ]

    def _sentinels(self, session: Session, outlook: Outlook, _name: str) -> Reply:
        """The other nodes are listed with the kind of port on which this client has asked."""
        found = []
        for peer in outlook.peers:
            host, port = self.address_of(session, peer)
            if session.is_at_sentinel:
                host, port = peer.contact.sentinel_host or host, peer.contact.sentinel_port
            if peer.member != outlook.me and port:
                flags = "sentinel" if peer.is_reachable else "s_down,sentinel,disconnected"
                found.append(self._instance(peer, (host, port), flags) | {"name": _run_id(peer.member)})
        return found

    def _instance(self, peer: Peer, address: tuple[str, int], flags: str) -> dict[str, Reply]:
        host, port = address
        return {
            "name": f"{host}:{port}", "ip": host, "port": str(port), "runid": _run_id(peer.member), "flags": flags,
            "down-after-milliseconds": str(self._context.config.peer_silence_ms),
        }  # fmt: skip

    # ---- failover

    def _on_change(self) -> None:
        outlook, before = self._watch.outlook, self._announced
        self._hosts.follow(outlook)
        self._close_clients_soon()
        was_down, self._has_master = not self._has_master, bool(outlook.masters)
        if outlook.masters:
            self._announced = outlook
        groups = (self._channels.subscribers_of(channel, with_patterns=True) for channel in CHANNELS)
        subscribers, was_idle = {session: None for group in groups for session in group}, not self._unannounced
        self._unannounced.extend((session, before, outlook, was_down) for session in subscribers)
        if was_idle:
            self._announce_batch()

    def _announce_batch(self) -> None:
        batch = [self._unannounced.popleft() for _ in range(min(SUBSCRIBERS_AT_ONCE, len(self._unannounced)))]
        if self._unannounced:
            self._context.loop.call_soon(self._announce_batch)
        for session, before, outlook, was_down in batch:
            old, new = self._named(session, before), self._named(session, outlook)
            for name in self.names:
                for channel, message in events_between(old, new, name, was_down=was_down):
                    self._announce(session, channel, message)

    def _named(self, session: Session, outlook: Outlook) -> Named | None:
        master = self.master_of(session, outlook)
        replicas = [self.address_of(session, one) for one in self._readers(session, outlook)]
        return Named(self.address_of(session, master), replicas) if master else None

    def _announce(self, session: Session, channel: bytes, message: str) -> None:
        """On a client port, an application's pattern may match by chance. One with `*` gets only a new master."""
        is_broad = any(b"*" in pattern for pattern in session.subscriptions.get(PATTERN, ()))
        is_meant = host_of(session) in self._hosts and (channel == SWITCH_MASTER or not is_broad)
        self._channels.notify(session, channel, message.encode(), with_patterns=session.is_at_sentinel or is_meant)

    def withholds(self, address: str, session: Session | None, error: bytes) -> bool:
        """Return whether a client gets a closed connection in place of the error."""
        if error in REFUSALS and self._is_balanced(session):
            return error not in WITHOUT_QUORUM or self._watch.is_blocked(has_given_up=error == LEADER_LOST)
        if error in REFUSALS and self._hosts and self._must_close_clients and not is_own_client(session):
            self._refused.add(address)
        if (error != NO_MEMBER and error not in WITHOUT_QUORUM) or not self._hosts.includes(address, session):
            return False
        return error == NO_MEMBER or self._watch.is_blocked(has_given_up=error == LEADER_LOST)

    def refusal(self, session: Session, row: Command) -> bytes:
        """Return an error for a message that this node would accept, and could not deliver."""
        return error_line("no_majority") if row.name in ("publish", "spublish") and self._sends_away(session) else b""

    def _sends_away(self, session: Session) -> bool:
        """Pub/Sub needs no quorum, so nothing else tells a client that knows other racks to use one for it."""
        can_move = self._is_balanced(session) or is_own_client(session) or self._is_cluster_client(session)
        return self._is_in_minority and can_move

    def _is_balanced(self, session: Session | None) -> bool:
        return self._context.config.load_balancer and not is_own_client(session)

    def _close_subscribers(self, subjects: list[list[Any]] | None) -> None:
        """Celery, for example, reads its results again only after it has reconnected."""
        for session in self._channels.receivers_of(subjects):
            is_directed = self._hosts.includes(session.address, session) or self._is_cluster_client(session)
            if is_directed or self._is_balanced(session):
                log.warning("the subscriber %s is closed, because it may have missed messages", session.address)
                self._dismiss(session)

    def _dismiss(self, session: Session) -> None:
        session.is_closing = True
        if session.conn is not None and not self._blocked.dismiss(session):
            self._context.command_path.follow(session.conn)

    @property
    def _is_in_minority(self) -> bool:
        return self._watch.outlook.has_no_quorum and self._watch.outlook.obstacle not in ("", STARTING, STOPPING)

    @property
    def _must_close_clients(self) -> bool:
        """A node that is stopping closes all its clients anyway, each between two requests."""
        return self._is_in_minority or (bool(self._hosts) and self._watch.outlook.obstacle not in ("", STOPPING))

    def _close_clients_soon(self) -> None:
        if self._must_close_clients and (self._sweep is None or self._sweep.done()):
            self._sweep = self._context.spawn(self._close_clients())

    async def _close_clients(self) -> None:
        """A client first gets the replies that are under way, because a reply may carry the only copy of a job.

        A blocking command's connection is still read until its reply, so that the element of a client that
        disconnects is put back.
        """
        command_path = self._context.command_path
        while self._must_close_clients:
            refused, self._refused = self._refused, set()
            for session in command_path.open_sessions():
                is_waiting = session.subscriptions or (session.is_blocked and self._is_balanced(session))
                is_known = session.address in refused or self._hosts.includes(session.address, session)
                is_moved = is_known or (is_waiting and self._sends_away(session))
                if session.conn is not None and is_moved and not session.is_at_sentinel:
                    self._dismiss(session)
            await asyncio.sleep(SWEEP_S)
        self._refused.clear()


def _quorum(_session: Session, outlook: Outlook, _name: str) -> Reply:
    usable = sum(peer.is_reachable for peer in outlook.peers)
    if outlook.obstacle:
        return Error(f"NOQUORUM {usable} usable Sentinels. {outlook.obstacle.capitalize()}")
    return Status(f"OK {usable} usable Sentinels. Quorum and failover authorization can be reached")


def _run_id(member: str) -> str:
    return hashlib.sha1(member.encode(), usedforsecurity=False).hexdigest()


def _local_host(session: Session) -> str:
    """Return the address at which the client has reached this node, for a node that listens on all addresses."""
    if session.conn is None or session.conn.fd < 0:
        return "localhost"
    borrowed = socket.socket(fileno=session.conn.fd)
    try:
        return (
            "localhost" if borrowed.family == socket.AF_UNIX else str(borrowed.getsockname()[0]).removeprefix("::ffff:")
        )
    finally:
        borrowed.detach()
