"""The TLS contexts and the cluster identity that are in force in this process, and its recent refusals.

There is one instance, SECURITY. It is not passed around, so that no code can open a link to a node or a datastore
without it. The worker's main function gives it the node's credentials; until then everything is off.
"""

import asyncio
import logging
import ssl
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from dynomite_mp.config.credentials import Credentials, TlsFiles
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import ClientAuth, PeerTls
from dynomite_mp.ipc.bulletin import LOCKED_OUT, CertificateRow
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.membership.instances import Instance
from dynomite_mp.membership.profiles import PLACEMENT, Databases, Placement
from dynomite_mp.protocol.dnode.introduction import Claim, ClusterIdentity, Refusal
from dynomite_mp.workers.links import tls_failures
from dynomite_mp.workers.links.tls_layer import TlsLayer

log = logging.getLogger("dynomite_mp.security")

HANDSHAKE_S: Final = 10.0
GAUGES_S: Final = 0.05
RENEWAL_GAP_S: Final = 0.05  # handshakes on all links at once could make a busy node look unresponsive
LOG_AGAIN_S: Final = 60.0
SHOWN_S: Final = 15.0  # in `status`; a refused node tries again every second
REFUSALS_KEPT: Final = 64
REFUSALS_SHOWN: Final = 8
NEEDS_TLS: Final = "plain text, but one node has peer_tls: require"
CERTIFICATE_FAILURES: Final = ("untrusted", "rejected", "expired", "no_certificate")
VERIFY: Final = {
    ClientAuth.NO: ssl.CERT_NONE,
    ClientAuth.OPTIONAL: ssl.CERT_OPTIONAL,
    ClientAuth.REQUIRED: ssl.CERT_REQUIRED,
}


class Link(Protocol):
    """An open connection between nodes, in either direction."""

    def review(self) -> None:
        """Replace or close the connection if it does not fit the credentials any more."""

    @property
    def is_plain(self) -> bool: ...

    @property
    def is_outdated(self) -> bool:
        """Whether it is open and still has to be replaced or closed."""


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """What TLS has verified of the other node."""

    names: frozenset[str]
    chain: frozenset[bytes]

    @classmethod
    def of(cls, tls: TlsLayer | None) -> "PeerCertificate | None":
        if tls is None:
            return None
        return cls(frozenset(name.lower() for name in certificate_field(tls, "DNS")), frozenset(verified_chain(tls)))


def verified_chain(tls: TlsLayer) -> list[bytes]:
    """Return the other side's certificates as DER, with the trusted one last. A resumed session has none."""
    inner: Any = tls.session._sslobj  # type: ignore[attr-defined]  # the public method needs Python 3.13
    return [ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in inner.get_verified_chain() or ()]


@dataclass(slots=True)
class _Refused:
    logged_s: float
    last_s: float
    is_peer: bool


class LinkSecurity:
    def __init__(self) -> None:
        self.credentials = Credentials()
        self.identity = ClusterIdentity()
        self.generation = 0
        """Rises when anything changes that links between nodes depend on."""
        self.placement: Placement = ("",) * len(PLACEMENT)
        self.databases = Databases()
        self.first_foreign_database = 0
        """The first database that this node serves, and that a peer leaves to other applications; 0: none."""
        self.instance = Instance()
        self.has_moved = False  # the node has a new address, and no peer has reached it there
        self.awaits_gossip = False  # as ClusterViews.awaits_gossip
        self.profile: Callable[[Instance], bytes] | None = None
        """Returns what a process that accepts peers tells them about this node."""
        self.links: weakref.WeakSet[Link] = weakref.WeakSet()
        self._slab: SlabWriter | None = None
        self._gauge_timer: asyncio.TimerHandle | None = None
        self._next_renewal_s = 0.0
        self._is_derived = False
        self._trusted: frozenset[bytes] = frozenset()
        self._contexts: dict[str, ssl.SSLContext] = {}
        self._refused: dict[str, _Refused] = {}
        self._server_names: weakref.WeakKeyDictionary[object, str] = weakref.WeakKeyDictionary()  # by TLS session
        self._is_untried = False  # no client has connected since the clients' TLS settings changed
        self._client_failure = ""
        self._client_failed_s = 0.0

    def take(self, credentials: Credentials, config: Config, slab: SlabWriter | None = None) -> None:
        """Use these credentials for new connections, and review the open links between nodes."""
        old, self.credentials, self._slab = self.credentials, credentials, slab
        place = config.datacenter, config.rack
        self.placement = config.data_store.name.lower(), config.hash, config.hash_tag.decode("latin-1")
        self.databases = self.databases._replace(served=config.databases, may_share=config.leaves_databases)
        identity = ClusterIdentity(credentials.cluster_names, credentials.cluster_keys, place)
        self._contexts = {}
        if old.server and (old.server, old.client_auth) != (credentials.server, credentials.client_auth):
            self._is_untried, self._client_failure = True, ""
        was, now = ((one.peers and one.peers.trust, one.peer_tls) for one in (old, credentials))
        if was != now or self.identity != identity:
            self.identity = identity
            self.generation += 1
            self._is_derived = credentials.peers is not None and not credentials.peers.expiries
            self._trusted = frozenset(credentials.peers.authorities() if credentials.peers else ())
        self.tick()

    def tick(self) -> None:
        """Review the links and update the gauges. Called once a second."""
        for link in list(self.links):
            link.review()
        self._update_gauges()

    def renewal_delay_s(self) -> float:
        """Return how long a link has to wait before it opens its new connection, and reserve that turn."""
        now_s = time.monotonic()
        turn_s = max(now_s, self._next_renewal_s)
        self._next_renewal_s = turn_s + RENEWAL_GAP_S
        return turn_s - now_s

    def update_gauges_soon(self, loop: asyncio.AbstractEventLoop) -> None:
        """Update the gauges once for all links that are replaced at about the same time."""
        if self._gauge_timer is None:
            self._gauge_timer = loop.call_later(GAUGES_S, self._update_gauges)

    def _update_gauges(self) -> None:
        links, self._gauge_timer = list(self.links), None
        if self._slab is not None:
            self._slab.set_gauge("peer_plain_links", sum(link.is_plain for link in links))
            self._slab.set_gauge("peer_outdated_links", sum(link.is_outdated for link in links))
            self._slab.set_gauge("peer_tls_mode", list(PeerTls).index(self.peer_tls))
            self._slab.set_gauge("tls_reload_failures", self.credentials.failed_reloads)

    @property
    def peer_tls(self) -> PeerTls:
        return self.credentials.peer_tls

    @property
    def is_blank(self) -> bool:
        """Whether this node has nothing to tell another node when they meet."""
        return self.identity.is_blank and self.peer_tls is PeerTls.OFF

    # ---- TLS for new connections

    def from_client(self, on_handshake: Callable[[Any], object]) -> TlsLayer:
        verify = VERIFY[self.credentials.client_auth]
        context = self._context("clients", self.credentials.server, is_server=True, verify=verify)
        context.sni_callback = self._note_server_name
        return TlsLayer(context, is_urgent=False, on_handshake=on_handshake)

    def _note_server_name(self, session: object, name: str | None, _context: object) -> None:
        self._server_names[session] = (name or "").lower()

    def from_peer(self, on_handshake: Callable[[Any], object]) -> TlsLayer:
        return TlsLayer(self._context("peers in", self.credentials.peers, is_server=True), on_handshake=on_handshake)

    def to_peer(self) -> TlsLayer:
        files = self.credentials.peers
        assert files is not None
        return TlsLayer(self._context("peers out", files, is_server=False), server_name=files.name)

    def to_datastore(self) -> TlsLayer | None:
        context, name = self.datastore_context()
        return TlsLayer(context, server_name=name) if context else None

    def datastore_context(self) -> tuple[ssl.SSLContext | None, str]:
        """Return the context and the server name, or None if the datastore takes plain text."""
        files = self.credentials.datastore
        return (self._context("datastore", files, is_server=False), files.name) if files else (None, "")

    def admin_context(self) -> ssl.SSLContext:
        return self._context("admin", self.credentials.server, is_server=True, verify=ssl.CERT_NONE)

    def _context(
        self, use: str, files: TlsFiles | None, *, is_server: bool, verify: ssl.VerifyMode = ssl.CERT_REQUIRED
    ) -> ssl.SSLContext:
        if use not in self._contexts:
            assert files is not None
            context = self._contexts[use] = files.context(is_server=is_server, verify=verify)
            if use.startswith("peers"):
                context.minimum_version = ssl.TLSVersion.TLSv1_3
                if is_server:
                    context.num_tickets = 0  # a resumed session would have no verified chain
        return self._contexts[use]

    # ---- who is a peer

    def check_transport(self, certificate: PeerCertificate | None) -> None:
        """Raise Refusal unless a link with this certificate, or in plain text, is allowed now."""
        files = self.credentials.peers
        if certificate is None:
            if self.peer_tls is PeerTls.REQUIRE:
                raise Refusal(NEEDS_TLS, "plain_text")
        elif files is not None:
            if files.name.lower() not in certificate.names:
                raise Refusal("the certificate does not carry peer_tls_name", "name")
            if self._trusted.isdisjoint(certificate.chain):
                raise Refusal("the CA or cluster_key is no longer trusted", "untrusted")

    def objection(self, certificate: PeerCertificate | None, claim: Claim) -> Refusal | None:
        """Return why a link that was admitted earlier would be refused now."""
        try:
            self.check_transport(certificate)
            self.identity.check(claim)
        except Refusal as refusal:
            return refusal
        return None

    def refusal_of(self, failure: Exception, *, is_peer: bool = True) -> Refusal:
        kind, text = tls_failures.explain(failure, is_derived=is_peer and self._is_derived)
        return Refusal(text, kind)

    # ---- reports

    def count(self, name: str) -> None:
        if self._slab is not None:
            self._slab.count(name)

    def admit_client(self, tls: TlsLayer) -> str:
        """Count a client's handshake. Return the host name that it has asked for, or ""."""
        self.count("tls_handshakes")
        self._is_untried, self._client_failure = False, ""
        return self._server_names.pop(tls.session, "")

    def refuse_client(self, host: str, refusal: Refusal) -> None:
        self.report(f"a client at {host}", refusal, is_peer=False)
        if self._is_untried and refusal.kind in CERTIFICATE_FAILURES:
            self._client_failure, self._client_failed_s = f"a client at {host} failed: {refusal}", time.monotonic()

    def report(self, what: str, refusal: Refusal, *, is_peer: bool = True) -> None:
        """Count a refused connection. Log it once a minute, and show a peer's in `status`."""
        if refusal.kind:
            self.count(f"refused_{refusal.kind}")
        now_s, text = time.monotonic(), f"refused {what}: {refusal}"
        if (known := self._refused.get(text)) and now_s < known.logged_s + LOG_AGAIN_S:
            known.last_s = now_s
            return
        self._refused = {key: one for key, one in self._refused.items() if now_s < one.logged_s + LOG_AGAIN_S}
        if sum(one.is_peer == is_peer for one in self._refused.values()) < REFUSALS_KEPT:  # a port scan fills no log
            self._refused[text] = _Refused(now_s, now_s, is_peer)
            log.log(logging.ERROR if is_peer else logging.WARNING, "%s", text)

    def alerts(self) -> tuple[str, ...]:
        """Return the problems that `status` shows."""
        since_s = time.monotonic() - SHOWN_S
        recent = [text for text, one in self._refused.items() if one.is_peer and one.last_s > since_s]
        if self._client_failure and self._client_failed_s > since_s:
            recent.insert(0, f"{LOCKED_OUT}, and {self._client_failure}")
        error = self.credentials.reload_error
        return (*([f"the old certificates and keys stay in use: {error}"] if error else []), *recent[:REFUSALS_SHOWN])

    def certificates(self) -> tuple[CertificateRow, ...]:
        return tuple(CertificateRow(one.setting, one.subject, one.at_s) for one in self.credentials.expiries)


def certificate_field(tls: TlsLayer, name: str) -> list[str]:
    """Return the values of a field of the other side's certificate: commonName, DNS or URI."""
    found: Any = tls.session.getpeercert() or {}
    pairs = [*(pair for part in found.get("subject", ()) for pair in part), *found.get("subjectAltName", ())]
    return [value for key, value in pairs if key == name]


SECURITY: Final = LinkSecurity()
