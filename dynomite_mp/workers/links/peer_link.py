"""One connection to another node: connects, reconnects after every loss, and reports its state.

    down --connect--> connecting --PING, version 2--> up --lost--> down

A reply with version 2 or later comes from a dynomite-mp node. Any other comes from a Netflix Dynomite node.

Before a link is up, the nodes check each other's cluster identity (protocol/dnode/introduction.py). The link also
checks that it has reached the wanted member, and that the two agree on where keys are (membership/profiles.py). With
`peer_tls: prefer` the link first asks in plain text whether the other node takes TLS, and then connects again. A failed
TLS handshake never falls back to plain text.

When a CA, a key, a name or `peer_tls` changes, a `Renewal` opens a second connection. The link takes over its socket
between two requests, so no request fails and the data path sees no change.

This is the control side of `PeerOutConn`. io.peer_mesh, calls.peer_calls and replication.datacenters.mesh decide which
nodes a process connects to.
"""

import asyncio
import contextlib
import errno
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from dynomite_mp.config.values import Address, PeerTls
from dynomite_mp.errors import ProtocolError
from dynomite_mp.ipc.bulletin import REFUSED, LagRow, PeerRow, shortened
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.membership.instances import Instance, Verdict, instance_in, next_verdict
from dynomite_mp.membership.places import contradiction
from dynomite_mp.membership.profiles import Profile, database_conflict, difference, is_name, other_member, profile_in
from dynomite_mp.membership.topology import Node
from dynomite_mp.protocol.dnode.header import (
    DNODE_VERSION_BATCHES,
    DNODE_VERSION_ORDERS,
    DNODE_VERSION_OURS,
    DNODE_VERSION_PLACES,
    DNODE_VERSION_TRANSACTIONS,
)
from dynomite_mp.protocol.dnode.introduction import NONCE_BYTES, PING, Claim, Greeting, Refusal, greeting_in
from dynomite_mp.protocol.dnode.questions import about_place, call_answered
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.distance import DISTANCE
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn
from dynomite_mp.workers.links.security import SECURITY, PeerCertificate

log = logging.getLogger("dynomite_mp.io")

BACKOFF_FIRST_MS = 50
BACKOFF_MAX_MS = 1000
MEMBER_BACKOFF_MS = 100  # for an absent member of a cluster map; see WorkerMoves.await_members
ANSWER_S = 0.2  # the time in which a running node of this datacenter answers
HANDSHAKE_S = 5.0  # a machine that fails during the handshake never closes the connection
PEER_SETTING = "peer/"
QUESTION = PING
RENEW_AGAIN_S = 5.0
HOLD_FIRST_S = 0.05  # requests wait so long for a link to become idle; twice as long at each further attempt
HOLD_MAX_S = {True: 0.2, False: 2.0}  # by whether the node is in the same datacenter

Lag = tuple[int, int, int, int, int, int]


class PeerLink:
    """One connection to one node. It reconnects after every loss."""

    def __init__(
        self,
        path: Any,
        loop: asyncio.AbstractEventLoop,
        node: Node,
        index: int,
        *,
        place: int,
        same_dc: bool,
        bind_host: str,
        key: NodeKey | None,
        on_change: Callable[["PeerLink"], None],
        buffers: dialling.Buffers = (),
    ) -> None:
        self._path, self._loop = path, loop
        self._bind_host, self._buffers = bind_host, buffers
        self._key, self._on_change = key, on_change
        self._backoff_ms = BACKOFF_FIRST_MS
        self._timer: asyncio.TimerHandle | None = None
        self._is_opening = False
        self._asked_s = 0.0
        self._is_answered = False  # the TCP connection is established, but the node may be busy
        self._is_closed = self.is_resting = False
        self.same_dc = same_dc
        self.node = node
        self.index = index
        self.place = place
        self.conn: PeerOutConn | None = None
        self.is_up = self.is_ours = False
        self.knows_places = False  # membership.places
        self.is_older = False  # at the last connection, the node supported neither transactions nor databases
        self._told_place = ""
        self.is_for_member = True  # not for a node that waits to be added; a plan compares its settings
        self.profile: Profile | None = None  # the last one that the wanted member has told
        self.on_profile: Callable[[], None] = lambda: None
        self.check_takeover: Callable[[int], None] = lambda _takeover_ms: None  # raises Refusal
        self.instance = Instance()  # that has answered on this connection
        self.verdict: Verdict | None = None  # of that node on this one
        self.duplicates: set[int] = set()  # the run ids of other instances that were running when `instance` answered
        self.times_up = 0
        self.last_error = ""
        self.lost_by_error = False
        self.has_ended = False  # the node's machine refuses connections, so the node is not running
        self.on_ended: Callable[[PeerLink], None] = lambda _link: None  # hears when `has_ended` changes
        self.is_quiet = False  # another link to the node logs its state
        self._has_second = False
        self.is_for_primary = False
        self.second: PeerLink | None = None  # for requests to the node as a primary
        self._awaited: deque[Callable[[bytes], None]] = deque()  # they get the replies to `ask`
        self._is_upgrading = False  # the node takes TLS: the next connection uses it
        self._hello: tuple[bytes, bytes] | None = None  # challenge and nonce, while DYNO HELLO is unanswered
        self._identity = SECURITY.identity  # as presented on this connection
        self._generation = SECURITY.generation
        self._certificate: PeerCertificate | None = None
        self._claim = Claim()
        self._refusal: Refusal | None = None
        self._renewal: Renewal | None = None
        self._reviewed = SECURITY.generation  # for which a renewal was last begun
        self._renew_at_s, self._hold_s = 0.0, HOLD_FIRST_S
        SECURITY.links.add(self)

    def start(self) -> None:
        self._timer = None
        if not self._is_closed and not self.is_resting and not self._is_opening:
            self._is_opening = True
            self._loop.create_task(self._connect())

    def move(self, place: int) -> None:
        """Set the node's index in the next route table."""
        self.place = place
        if self.conn is not None:
            self.conn.node = place
        if self.second is not None:
            self.second.move(place)

    def close(self) -> None:
        if self.second is not None:
            self.second.close()
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        if self.conn is not None:
            self.conn.node = -1
            self.conn.close()

    def rest(self) -> None:
        """Take the link out of service at the operator's request. It stays closed until wake()."""
        self.is_resting = True
        self.last_error = ""
        if self.second is not None:
            self.second.rest()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.conn is not None:
            self.conn.close()

    def wake(self) -> None:
        if self.is_resting:
            self.is_resting = False
            self.start()
            if self.second is not None:
                self.second.wake()

    def reset(self) -> None:
        """Close the connection, and reconnect with the shortest delay."""
        if self.second is not None:
            self.second.reset()
        self.skip_backoff()
        if self.conn is not None:
            self._is_answered &= self.is_up
            self.conn.close()

    def skip_backoff(self) -> None:
        """Connect now if the link waits for its next attempt. An attempt that has begun goes on."""
        self._backoff_ms = BACKOFF_FIRST_MS
        if self.conn is None and self._timer is not None:
            self._timer.cancel()
            self.start()

    def hurry(self) -> None:
        """Reconnect now if the link is down or stuck. The node was just heard from, so earlier packets were lost."""
        has_more_round_trips = self._hello is not None or not SECURITY.is_blank
        patience_s = HANDSHAKE_S if self._is_answered and has_more_round_trips else ANSWER_S
        is_there = self.is_up or self._loop.time() < self._asked_s + patience_s
        if self.conn is None or not is_there or dialling.is_stuck(self.conn.fd):
            self.reset()

    async def _connect(self) -> None:
        try:
            address = Address(self.node.host, self.node.port)
            sock = await dialling.dial(self._loop, address, self._bind_host, self._buffers)
            sock = sock if self.same_dc else await DISTANCE.apply(sock)
        except OSError as failure:
            self._is_opening = False
            self._retry(failure.strerror or str(failure))
            return
        self._is_opening = False
        if self._is_closed or self.is_resting:
            sock.close()
            return
        uses_tls = SECURITY.peer_tls is PeerTls.REQUIRE or (SECURITY.peer_tls is PeerTls.PREFER and self._is_upgrading)
        self._is_upgrading, self._hello, self._refusal = False, None, None
        self._identity, self._generation = SECURITY.identity, SECURITY.generation
        cipher = self._key.new_link() if self._key is not None and not uses_tls else None
        self.conn = PeerOutConn(self._path, self, self.place, self.index, self.same_dc, cipher)
        self.conn.is_for_primary = self.is_for_primary
        self._asked_s = self._loop.time()
        self._is_answered = False
        self.conn.open(sock, SECURITY.to_peer() if uses_tls else None)
        if self.same_dc:
            self._loop.call_later(ANSWER_S, self._ask_anew, self.conn)

    def _ask_anew(self, conn: PeerOutConn) -> None:
        """Restart a connection attempt that the other machine has not answered.

        The kernel would retry after one, three and seven seconds, which would delay recovery from a partition.
        """
        if self.conn is conn and not self._is_answered:
            self._backoff_ms = BACKOFF_FIRST_MS
            conn.close()

    def _give_up(self, conn: PeerOutConn) -> None:
        """Close the connection if the node has not identified itself in time."""
        if self.conn is conn and not self.is_up:
            self._is_answered = False  # a paused node accepts connections too, so this is not a refusal
            conn.close()

    def _retry(self, why: str) -> None:
        if self._is_closed or self.is_resting:
            return
        if why != self.last_error and not self.is_quiet:
            log.warning("peer %s: %s; trying again", self.node.address, why)
        self.last_error = why
        if self.node.generation and self.index == 0 and not self._is_answered:
            self._backoff_ms = min(self._backoff_ms, MEMBER_BACKOFF_MS)
        self._timer = self._loop.call_later(self._backoff_ms / 1000, self.start)
        self._backoff_ms = min(2 * self._backoff_ms, BACKOFF_MAX_MS)

    # ---- called by PeerOutConn

    def on_connected(self, conn: PeerOutConn) -> None:
        self._is_answered = True
        conn.send_handshake(QUESTION)
        self._loop.call_later(HANDSHAKE_S, self._give_up, conn)

    def on_handshake(self, conn: PeerOutConn, reply: bytes) -> None:
        """Handle a handshake reply. Any reply shows that the node is up; Netflix Dynomite's is its datastore's."""
        if self.is_up:
            self._awaited.popleft()(reply)
            return
        try:
            if self._hello is not None:
                self._claim = self._identity.welcomed(reply, *self._hello)
            elif not self._hear_greeting(conn, reply):
                return
            self._check_profile(profile_in(self._claim.profile))
        except Refusal as refusal:
            self._refusal = refusal
            conn.close()
            return
        self._go_up(conn)

    def _check_profile(self, profile: Profile | None) -> None:
        """Raise Refusal. The next attempt resolves the node's name again."""
        self.instance, self.duplicates = instance_in(profile.instance if profile else b""), set()
        if not self.is_for_member:
            return
        if profile is not None and (why := other_member(self.node, profile)):
            raise Refusal(why)
        self.profile = profile
        self.verdict = next_verdict(self.verdict, profile.verdict) if profile else None
        self.on_profile()
        if profile is None:
            return
        if self.verdict in (Verdict.PENDING, Verdict.DUPLICATE):  # this node must not vote or confirm for the member
            raise Refusal(f"it knows another process as this member, at {profile.member_address}")
        if SECURITY.has_moved and self.verdict is Verdict.UNKNOWN:
            raise Refusal("it has not yet reached this node at its new address")
        if SECURITY.has_moved and SECURITY.awaits_gossip:  # the peer may be another clone that has this one as a seed
            raise Refusal("gossip has not accepted this node at its new address")
        if why := difference(SECURITY.placement, profile) or database_conflict(SECURITY.databases, profile):
            raise Refusal(why)
        self.check_takeover(profile.member_takeover_ms)

    def _hear_greeting(self, conn: PeerOutConn, reply: bytes) -> bool:
        """Act on the reply to the first PING. Return whether the link is ready. Raise Refusal."""
        greeting = greeting_in(reply)
        if conn.tls is not None:
            SECURITY.count("tls_handshakes")
        elif greeting and greeting.takes_tls and SECURITY.peer_tls in (PeerTls.PREFER, PeerTls.REQUIRE):
            self._is_upgrading = True
            conn.close()
            return False
        self._certificate, self._claim = PeerCertificate.of(conn.tls), Claim()
        SECURITY.check_transport(self._certificate)
        if greeting is None and (self._identity.is_blank or conn.version_seen < DNODE_VERSION_TRANSACTIONS):
            self._identity.check(self._claim)
            return True
        self._hello = (greeting or Greeting()).challenge, os.urandom(NONCE_BYTES)
        conn.send_handshake(self._identity.hello(*self._hello, SECURITY.instance.packed()))
        return False

    def _go_up(self, conn: PeerOutConn) -> None:
        self.is_ours = conn.is_ours = conn.version_seen >= DNODE_VERSION_OURS
        self.knows_places = conn.version_seen >= DNODE_VERSION_PLACES
        self.is_older = conn.version_seen < DNODE_VERSION_TRANSACTIONS
        conn.takes_batches = conn.version_seen >= DNODE_VERSION_BATCHES
        conn.takes_origins = conn.version_seen >= DNODE_VERSION_ORDERS
        self._backoff_ms = BACKOFF_FIRST_MS
        self.is_up, self.has_ended = True, False
        self.times_up += 1
        self.last_error = ""
        self._renew_at_s = self._loop.time() + RENEW_AGAIN_S if self._generation == SECURITY.generation else 0.0
        how = ("dynomite-mp" if self.is_ours else "C") + (", TLS" if conn.tls else "")
        (log.debug if self.is_quiet else log.info)("peer %s is connected (%s)", self.node.address, how)
        conn.go_up()
        if self.knows_places and self.is_for_member and not self.is_for_primary:
            self.ask(about_place(), self._hear_place)
        self.keep_second(self._has_second)
        self._on_change(self)

    def ask(self, question: bytes, on_reply: Callable[[bytes], None]) -> None:
        """Send a request for the node itself. The link must be up. If it is lost, no reply comes."""
        assert self.is_up and self.conn is not None
        self._awaited.append(on_reply)
        self.conn.ask_more(question)

    @property
    def takes_errands(self) -> bool:
        """Whether the node can be passed a request as a primary. Dynomite's cipher leaves no room for the flag."""
        return self.knows_places and self._key is None

    @property
    def contradiction(self) -> str:
        """How the place that the node has reported differs from the seeds. A cluster map overrules the node's file."""
        return contradiction(self.node, self._told_place) if self._told_place and not self.node.generation else ""

    def _hear_place(self, reply: bytes) -> None:
        self._told_place = ""
        with contextlib.suppress(ProtocolError):  # the node does not report its place
            self._told_place = call_answered(reply).decode(errors="replace")
        if self.contradiction and self.index == 0:
            log.error(
                "peer %s %s: keys go astray; correct dyn_seeds, or its file", self.node.address, self.contradiction
            )
        if self.contradiction and self.profile is None and is_name(self.node.host) and self.conn is not None:
            self._backoff_ms = BACKOFF_MAX_MS  # an earlier release does not say its address, so the name may be stale
            self._loop.call_soon(self.conn.close)

    @property
    def conns(self) -> list[PeerOutConn]:
        """The link's connections, including the one for requests to a primary."""
        return [link.conn for link in (self, self.second) if link is not None and link.conn is not None]

    def keep_second(self, is_wanted: bool) -> None:
        """Open or close the connection for requests to a primary.

        Replies come in order, so two nodes that are primaries for each other would deadlock on a single connection.
        """
        self._has_second = is_wanted
        if self.second is not None and not is_wanted:
            self.second.close()
            self.second = None
        if self.second is not None or not (is_wanted and self.is_up and self.is_ours):
            return
        self.second = PeerLink(
            self._path,
            self._loop,
            self.node,
            self.index,
            place=self.place,
            same_dc=self.same_dc,
            bind_host=self._bind_host,
            key=self._key,
            on_change=self._on_change,
        )
        self.second.is_for_primary = self.second.is_quiet = True
        self.second.start()

    def on_lost(self, conn: PeerOutConn, error: int) -> None:
        was_up, self.is_up = self.is_up, False
        self.conn = None
        self._awaited.clear()
        self._end_renewal()
        if self._is_upgrading:
            self.start()
            return
        self.lost_by_error = bool(error)
        if self._is_closed:
            return
        had_ended, self.has_ended = self.has_ended, error == errno.ECONNREFUSED
        if was_up:
            self._on_change(self)
        elif had_ended != self.has_ended:
            self.on_ended(self)
        self._retry(self._why_lost(conn, error))

    def _why_lost(self, conn: PeerOutConn, error: int) -> str:
        tls = conn.tls
        if tls is not None and tls.failure is not None:
            self._refusal = SECURITY.refusal_of(tls.failure)
        if self._refusal is not None:
            SECURITY.count(f"refused_{self._refusal.kind}")
            return f"{REFUSED}{self._refusal}"
        if tls is not None and not tls.is_open and self._is_answered:
            return f"{REFUSED}it ended the TLS handshake; is peer_tls off there?"
        return os.strerror(error) if error else "closed by the peer" if self._is_answered else "no answer"

    # ---- when credentials change

    @property
    def is_plain(self) -> bool:
        return self.is_up and self.conn is not None and self.conn.tls is None

    @property
    def is_outdated(self) -> bool:
        return self.is_up and self._generation != SECURITY.generation

    def review(self) -> None:
        """Renew the connection if it was made with other credentials, or if TLS may have become possible."""
        if not self.is_up or self._renewal is not None:
            return
        wants_tls = self.is_plain and self.is_ours and SECURITY.peer_tls is PeerTls.PREFER
        is_due = self._loop.time() >= self._renew_at_s
        if (self.is_outdated and (is_due or self._reviewed != SECURITY.generation)) or (wants_tls and is_due):
            self._reviewed = SECURITY.generation
            self._renewal = Renewal(self)
            self._renewal._timer = self._loop.call_later(SECURITY.renewal_delay_s(), self._renewal.start)

    def _on_renewed(self, renewal: "Renewal", fresh: PeerOutConn) -> None:
        conn = self.conn
        assert conn is not None
        is_same = (self._identity.names[0], self._identity.keys[0]) == (
            renewal._identity.names[0], renewal._identity.keys[0],
        )  # fmt: skip
        if conn.tls is None and fresh.tls is None and (is_same or renewal._claim.key is None):
            self._adopt(renewal)  # the other node would learn nothing new from another socket
            self._end_renewal()
        elif self._key is not None and None in (conn.tls, fresh.tls):
            conn.close()  # queued frames are sealed for one connection, so they cannot move to another
        else:
            conn.move_to(fresh)
            self._loop.call_later(self._hold_s, self._on_still_busy, renewal)

    def on_moved(self) -> None:
        """The connection has taken over the socket of the renewal."""
        assert self._renewal is not None and self.conn is not None
        self._adopt(self._renewal)
        self._renewal, self._hold_s = None, HOLD_FIRST_S
        log.debug("peer %s has a new connection (%s)", self.node.address, "TLS" if self.conn.tls else "plain text")

    def _adopt(self, renewal: "Renewal") -> None:
        self._identity, self._generation = renewal._identity, renewal._generation
        self._certificate, self._claim = renewal._certificate, renewal._claim
        SECURITY.update_gauges_soon(self._loop)

    def _on_still_busy(self, renewal: "Renewal") -> None:
        if self._renewal is renewal:
            self._hold_s = min(2 * self._hold_s, HOLD_MAX_S[self.same_dc])
            self._end_renewal(again_s=0.0)

    def _on_renewal_failed(self, why: str) -> None:
        self._end_renewal()
        self._refusal = SECURITY.objection(self._certificate, self._claim)
        if self._refusal is not None and self.conn is not None:
            self.conn.close()
        elif why.startswith(REFUSED):
            SECURITY.report(f"a new connection to {self.node.address}", Refusal(why.removeprefix(REFUSED), ""))

    def _end_renewal(self, again_s: float = RENEW_AGAIN_S) -> None:
        renewal, self._renewal = self._renewal, None
        if renewal is not None:
            self._renew_at_s = self._loop.time() + again_s
            renewal.close()
            if self.conn is not None:
                self.conn.move_to(None)


class Renewal(PeerLink):
    """One attempt at a second connection for a link that is up. The data path never learns of it."""

    def __init__(self, link: PeerLink) -> None:
        super().__init__(
            link._path, link._loop, link.node, link.index, place=-1, same_dc=link.same_dc, bind_host=link._bind_host,
            key=link._key, on_change=lambda _link: None, buffers=link._buffers,
        )  # fmt: skip
        self._link, self.is_for_member = link, link.is_for_member

    def _go_up(self, conn: PeerOutConn) -> None:
        self._link._on_renewed(self, conn)

    def _retry(self, why: str) -> None:
        if self._link._renewal is self:
            self._link._on_renewal_failed(why)


def count_peer_change(slab: SlabWriter, link: PeerLink, links: Sequence[PeerLink]) -> None:
    """Update the metrics after a link has come up or was lost."""
    if link.is_up:
        slab.count("peer_connections_total")
    else:
        slab.count("peer_err" if link.lost_by_error else "peer_eof")
        slab.set_gauge("peer_ejected_at", int(time.time() * 1000))
    slab.count("link_state_changes")
    slab.set_gauge("peer_connections", sum(one.is_up for one in links))


class PeerOrders:
    """The operator's orders for single peers. They outlive the links: a disabled peer that returns stays disabled.

    An order is a setting: `peer/ADDRESS` is `up` or `down`, and `peer_reset` names an address.
    """

    def __init__(self) -> None:
        self._resting: set[str] = set()

    def take(self, links: Iterable[PeerLink], key: str, value: str) -> bool:
        """Apply a setting. Return False if it is not an order for a peer."""
        if key == "peer_reset":
            for link in links:
                if link.node.address == value:
                    link.reset()
            return True
        if not key.startswith(PEER_SETTING):
            return False
        address = key.removeprefix(PEER_SETTING)
        (self._resting.add if value == "down" else self._resting.discard)(address)
        self.apply(links)
        return True

    def apply(self, links: Iterable[PeerLink]) -> None:
        """Disable and enable links to match the orders. Call it before starting links, and after an order."""
        for link in links:
            if link.node.address in self._resting and not link.is_resting:
                log.warning("peer %s is taken out of service", link.node.address)
                link.rest()
            elif link.node.address not in self._resting and link.is_resting:
                link.wake()


def peer_rows(links: Iterable[PeerLink]) -> tuple[PeerRow, ...]:
    """One row for each node that this process is to be connected to."""
    by_node: dict[tuple[str, int], list[PeerLink]] = {}
    for link in links:
        by_node.setdefault((link.node.host, link.node.port), []).append(link)
    return tuple(_peer_row(host, port, same) for (host, port), same in by_node.items())


def _peer_row(host: str, port: int, links: list[PeerLink]) -> PeerRow:
    conns = [conn for link in links for conn in link.conns]
    met = [link for link in links if link.times_up]
    errors = [link.last_error for link in links if link.last_error and not link.is_up]
    flavour = ("ours" if met[0].is_ours else "c") if met else "unknown"
    return PeerRow(
        host,
        port,
        len(links),
        sum(link.is_up for link in links),
        flavour,
        any(conn.is_silent for conn in conns),
        all(link.is_resting for link in links),
        sum(conn.in_flight for conn in conns if conn.is_up),
        sum(conn.waiting_bytes for conn in conns if conn.is_up),
        sum(link.times_up for link in links),
        shortened(errors[0] if errors else links[0].contradiction),
    )


def lag_rows(lags: Mapping[str, Lag]) -> tuple[LagRow, ...]:
    return tuple(LagRow(name, *statistics) for name, statistics in lags.items())
