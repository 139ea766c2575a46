"""The client hosts that ask the cluster for a node. A node that cannot serve closes their connections."""

import asyncio
import math
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.hosts_file import HostsFile
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.service_watch import LOOK_S, Outlook, Peer

OWN_LIBRARY: Final = b"(dynomite-mp)"  # see client.redis_versions.library_options
HOSTS_MOST: Final = 65536
TELL_AGAIN_S: Final = 5.0
REPLICA_ROLE_S: Final = 60.0


class SentinelHosts:
    """The client hosts that have asked a node of this datacenter where to connect. `word` names their broadcast.

    A client may never ask again, so three invariants hold:
    - a broadcast follows every request, at once or after TELL_AGAIN_S;
    - an io worker fetches the hosts of each node that has become reachable, because it may have missed broadcasts;
    - the hosts are kept in `data_dir`, because all nodes may restart together.
    """

    def __init__(self, context: CommandContext, word: str = "sentinel_host", data_dir: Path | None = None) -> None:
        self._context = context
        self._word = word
        self._file = HostsFile(data_dir / f"{word}s") if data_dir else None
        stored = self._file.read() if self._file else ()
        self._asked_for_replicas_s = dict.fromkeys(stored, -math.inf)  # of every such host, the least recent first
        self._told: dict[tuple[str, bool], tuple[float, asyncio.Future[list[None]]]] = {}
        self._untold: set[tuple[str, bool]] = set()  # they have asked again since their broadcast
        self._informed: dict[str, set[str]] = {}  # by member: the hosts that it is known to have
        self._peers: Iterable[Peer] = ()
        self._me = ""
        self._fetched: set[str] = set()  # members
        context.broadcasts.handlers[word] = self._note
        context.broadcasts.handlers[f"{word}s"] = lambda: list(self._asked_for_replicas_s)

    def __contains__(self, host: str) -> bool:
        return host in self._asked_for_replicas_s

    def __bool__(self) -> bool:
        return bool(self._asked_for_replicas_s)

    def includes(self, address: str, session: Session | None) -> bool:
        return host_in(address) in self and not is_own_client(session)

    def add_client(self, session: Session) -> None:
        self.add(host_of(session))

    def expects_replicas(self, host: str) -> bool:
        return self._context.loop.time() < self._asked_for_replicas_s.get(host, -math.inf) + REPLICA_ROLE_S

    def add(self, host: str, *, wants_replicas: bool = False) -> asyncio.Future[list[None]]:
        """The future is done when the other nodes know it."""
        if (host, wants_replicas) in self._told:
            self._untold.add((host, wants_replicas))
        else:
            told = self._context.broadcasts.ask(OWN_DATACENTER, self._word, host, wants_replicas)
            self._told[host, wants_replicas] = self._context.loop.time(), told
        _, answers = self._told[host, wants_replicas]
        return answers

    def uninformed(self, host: str, peers: Iterable[Peer]) -> list[Peer]:
        return [one for one in peers if not one.is_reachable or host not in self._informed.get(one.member, ())]

    async def inform(self, host: str, peer: Peer) -> None:
        if await self._context.broadcasts.ask(peer.place, self._word, host, False):
            self.count_as_informed(host, peer)
        else:  # a node that is late fails at once
            await asyncio.sleep(LOOK_S)

    def count_as_informed(self, host: str, peer: Peer) -> None:
        hosts = self._informed.setdefault(peer.member, set())
        if len(hosts) >= HOSTS_MOST:
            hosts.clear()
        hosts.add(host)

    def follow(self, outlook: Outlook) -> None:
        """An unreachable node may have restarted."""
        self._me, self._peers = outlook.me, outlook.peers
        reachable = {one.member for one in outlook.peers if one.is_reachable}
        self._informed = {member: hosts for member, hosts in self._informed.items() if member in reachable}
        self._fetched &= reachable

    def tick(self) -> None:
        if self._file:
            self._file.update(self._asked_for_replicas_s)
        since_s = self._context.loop.time() - TELL_AGAIN_S
        self._told = {key: (at_s, told) for key, (at_s, told) in self._told.items() if at_s > since_s}
        due = self._untold - self._told.keys()
        self._untold -= due
        for host, wants_replicas in due:
            self.add(host, wants_replicas=wants_replicas)
        for peer in self._peers:
            is_due = peer.is_reachable and peer.member != self._me and peer.member not in self._fetched
            if is_due and not self._context.command_path.has_older_nodes:
                self._fetched.add(peer.member)
                self._context.spawn(self._fetch(peer))

    async def _fetch(self, peer: Peer) -> None:
        answers = await self._context.broadcasts.ask(peer.place, f"{self._word}s")
        if not answers:
            self._fetched.discard(peer.member)
        for hosts in answers:
            for host in hosts:
                self._note(host, False)

    def _note(self, host: str, wants_replicas: bool) -> bool:
        known = self._asked_for_replicas_s
        if self._file and host not in known:
            self._file.is_outdated = True
        before_s = known.pop(host, -math.inf)
        known[host] = self._context.loop.time() if wants_replicas else before_s
        if len(known) > HOSTS_MOST:
            del known[next(iter(known))]
        return True


def is_own_client(session: Session | None) -> bool:
    """The project's own client needs the errors, which tell it that it may send a request to another rack."""
    return session is not None and OWN_LIBRARY in session.lib_name


def host_of(session: Session) -> str:
    return host_in(session.address)


def host_in(address: str) -> str:
    """An IPv4 client has the same host at a port that listens on `[::]` as at any other port."""
    host = address.rpartition(":")[0]
    return host.removeprefix("[::ffff:").removesuffix("]") if host.startswith("[::ffff:") else host
