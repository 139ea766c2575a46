"""Admission at the peer port: TLS or plain text, the certificate's name, and the cluster identity.

A gate sees every frame of a new connection until it has admitted or refused the other node. Nothing is served before
that, except a PING. protocol/dnode/introduction.py has the exchange, and peer_link.py has the other side.
"""

import os
import time
from typing import TYPE_CHECKING, Any, Final

from dynomite_mp.config.values import PeerTls
from dynomite_mp.enums import SecureServerOption
from dynomite_mp.membership.instances import Instance, instance_in
from dynomite_mp.protocol.dnode import introduction
from dynomite_mp.protocol.dnode.introduction import Claim, Greeting, Refusal
from dynomite_mp.workers.links.security import HANDSHAKE_S, SECURITY, PeerCertificate

if TYPE_CHECKING:
    from dynomite_mp.workers.links.tls_layer import TlsLayer

GRACE_S: Final = 5.0  # for the other node to replace a link that is no longer allowed
NEEDS_CIPHER: Final = "plain text, but one node has secure_server_option"


class PeerGate:
    """Guards one PeerInConn for as long as it is open."""

    def __init__(self, conn: Any, option: SecureServerOption) -> None:
        self.conn = conn
        self.caller = Instance()
        self._option = option
        self._opened_s = time.monotonic()
        self._challenge: bytes | None = None  # None: there was no PING yet
        self._certificate: PeerCertificate | None = None
        self._claim: Claim | None = None  # None: not admitted yet
        self._refusal: Refusal | None = None
        self._generation = SECURITY.generation
        self._objected_s: float | None = None
        conn.gate = self
        SECURITY.links.add(self)

    @property
    def is_refused(self) -> bool:
        return self._refusal is not None

    @property
    def is_plain(self) -> bool:
        return self._claim is not None and self.conn.fd >= 0 and self.conn.tls is None

    @property
    def is_outdated(self) -> bool:
        return self._objected_s is not None and self.conn.fd >= 0

    def on_tls(self) -> None:
        """The connection begins with a TLS handshake."""
        if SECURITY.peer_tls is PeerTls.OFF:
            self._close(Refusal("it uses TLS, but peer_tls is off here", "other"))
        else:
            self.conn.accept_tls(SECURITY.from_peer(self._on_handshake))

    def _on_handshake(self, _conn: Any) -> None:
        tls: TlsLayer = self.conn.tls
        if tls.failure is not None:
            self._refuse(SECURITY.refusal_of(tls.failure))
            return
        SECURITY.count("tls_handshakes")
        self._certificate = PeerCertificate.of(tls)
        try:
            SECURITY.check_transport(self._certificate)
        except Refusal as refusal:
            self._refuse(refusal)  # it is told the reason when it asks anything

    def hear(self, payload: bytes, was_encrypted: bool, is_same_dc: bool) -> bytes | None:
        """Return the reply to a frame, or None if the frame is to be served.

        `was_encrypted`: the frame has been decrypted with the key of secure_server_option.
        """
        if self._refusal is None and payload == introduction.PING and self._challenge is None:
            return self._greet()
        claim, reply = self._judge(payload, was_encrypted, is_same_dc)
        if self._refusal is None:
            self._claim, self._generation, self.conn.gate = claim, SECURITY.generation, None
        return reply

    def hear_start(self, says_encrypted: bool, is_same_dc: bool) -> bytes | None:
        """Return the refusal of a large frame that is incomplete, or None. Only a whole frame can admit a node."""
        return self._judge(b"", says_encrypted, is_same_dc)[1]

    def _judge(self, payload: bytes, is_encrypted: bool, is_same_dc: bool) -> tuple[Claim, bytes | None]:
        """Return what the other node has presented, and the reply to DYNO HELLO or the refusal."""
        claim, reply = Claim(), None
        if self._refusal is not None:
            return claim, self._refusal.reply
        try:
            SECURITY.check_transport(self._certificate)
            if introduction.is_hello(payload):
                challenge = self._challenge or self._no_challenge()
                SECURITY.identity.welcome(payload, challenge)  # only a node of this cluster may cause a verdict
                self.caller = instance_in(introduction.instance_of(payload))
                profile = SECURITY.profile(self.caller) if SECURITY.profile else b""
                claim, reply = SECURITY.identity.welcome(payload, challenge, profile)
            SECURITY.identity.check(claim)
            if not is_encrypted and self._certificate is None and self._needs_cipher(claim, is_same_dc):
                raise Refusal(NEEDS_CIPHER, "plain_text")
        except Refusal as refusal:
            self._refuse(refusal)
            reply = refusal.reply
        return claim, reply

    def _greet(self) -> bytes | None:
        if SECURITY.is_blank and SECURITY.profile is None and self._option is SecureServerOption.NONE:
            self._challenge = b""
            return None
        self._challenge = os.urandom(introduction.NONCE_BYTES)
        return Greeting(self._challenge, SECURITY.peer_tls is not PeerTls.OFF).reply()

    def _no_challenge(self) -> bytes:
        """Only a node without a key may do without one. Otherwise a recorded DYNO HELLO could be sent again."""
        if any(SECURITY.identity.keys):
            raise Refusal("DYNO HELLO came without a challenge")
        return b""

    def _needs_cipher(self, claim: Claim, is_same_dc: bool) -> bool:
        datacenter, rack = SECURITY.identity.place
        is_remote = claim.place[0] != datacenter if claim.place else not is_same_dc
        return {
            SecureServerOption.NONE: False,
            SecureServerOption.DATACENTER: is_remote,
            SecureServerOption.RACK: is_remote or (claim.place is not None and claim.place[1] != rack),
            SecureServerOption.ALL: True,
        }[self._option]

    def review(self) -> None:
        now_s = time.monotonic()
        if self.conn.fd < 0:
            return
        if self._claim is None:
            if now_s > self._opened_s + HANDSHAKE_S:
                self._time_out()
        elif self._generation != SECURITY.generation:
            refusal = SECURITY.objection(self._certificate, self._claim)
            if refusal is None:
                self._generation, self._objected_s = SECURITY.generation, None
            elif self._objected_s is None:
                self._objected_s = now_s
            elif now_s > self._objected_s + GRACE_S:
                self._close(refusal)

    def _time_out(self) -> None:
        """Close a connection that has to prove something and has not. Others may stay idle, as Dynomite's do."""
        is_in_handshake = self.conn.tls is not None and self._certificate is None
        if self.is_refused or is_in_handshake or SECURITY.objection(self._certificate, Claim()):
            self._close(Refusal(f"it did not introduce itself within {HANDSHAKE_S:.0f} s", "timeout"))

    def _refuse(self, refusal: Refusal) -> None:
        if self._refusal is None:
            self._refusal = refusal
            SECURITY.report(f"a peer connection from {self.conn.address.rpartition(':')[0] or 'this host'}", refusal)

    def _close(self, refusal: Refusal) -> None:
        self._refuse(refusal)
        self.conn.close()
