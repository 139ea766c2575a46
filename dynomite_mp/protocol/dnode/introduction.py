"""How two nodes check that they belong to the same cluster, before either serves the other.

    connecting node                                     accepting node
    PING                                   -------->
                                           <--------    +PONG dynomite-mp <challenge> [tls]
    DYNO HELLO <names, proofs, nonce, place, instance> -->
                                           <--------    <name, proof, profile>   or   -REFUSED <reason>

A proof is an HMAC of the challenge and the nonce under a cluster key, so no key crosses the network. A node presents
the first of its names and keys, and accepts all of them. The accepting node checks both directions, so that both nodes
know of a refusal.

Netflix Dynomite and the releases before 0.3.0 answer a bare +PONG, and so does 0.3.0 without a name, a key or
encryption. A node without those skips DYNO HELLO then. The releases before 0.3.0 answer it with an error.
"""

import hmac
import itertools
from dataclasses import dataclass, field
from typing import Final

import hiredis
import msgpack  # type: ignore[import-untyped]

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.dnode.questions import answer_of, call_answered
from dynomite_mp.protocol.redis.requests import request

PING: Final = request(b"PING")
NONCE_BYTES: Final = 16
SHOWN: Final = 200  # characters of another node's text
_GREETING: Final = b"+PONG dynomite-mp "
_HELLO: Final = b"*3\r\n$4\r\nDYNO\r\n$5\r\nHELLO\r\n"
_REFUSED: Final = b"-REFUSED "
OTHER_KEY: Final = "cluster_key differs"
NO_NAME: Final = "one node does not say its cluster_name"


class Refusal(Exception):
    """Two nodes must not talk. The text is true on both sides. `kind` is a reason in the metrics."""

    def __init__(self, text: str, kind: str = "identity") -> None:
        super().__init__(text)
        self.kind = kind

    @property
    def reply(self) -> bytes:
        return _REFUSED + " ".join(str(self).split()).encode() + b"\r\n"


@dataclass(frozen=True, slots=True)
class Greeting:
    challenge: bytes = b""
    takes_tls: bool = False

    def reply(self) -> bytes:
        return _GREETING + self.challenge.hex().encode() + b" tls" * self.takes_tls + b"\r\n"


@dataclass(frozen=True, slots=True)
class Claim:
    """The name and the key that the other node has presented. The defaults stand for a node that presents nothing."""

    name: str = ""
    key: str | None = field(default=None, repr=False)
    place: tuple[str, str] | None = None
    """Its datacenter and rack."""
    profile: bytes = b""
    """Of an accepting node; see membership.profiles."""


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """This node's side. An empty name or key stands for none."""

    names: tuple[str, ...] = ("",)
    keys: tuple[str, ...] = field(default=("",), repr=False)
    place: tuple[str, str] = ("", "")

    @property
    def is_blank(self) -> bool:
        return self.names == self.keys == ("",)

    def check(self, claim: Claim) -> None:
        """Raise Refusal unless the claim is accepted. Nodes that cannot present a key pass, for rolling upgrades."""
        if claim.name not in self.names:
            raise Refusal(NO_NAME) if claim.key is None else _other_name(claim.name, self.names[0])
        if claim.key is not None and claim.key not in self.keys:
            raise Refusal(OTHER_KEY)

    def hello(self, challenge: bytes, nonce: bytes, instance: bytes = b"") -> bytes:
        proofs = [_proof(key, b"connect", challenge, nonce) for key in self.keys]
        return request(b"DYNO", b"HELLO", msgpack.packb([self.names, proofs, nonce, *self.place, instance]))

    def welcome(self, hello: bytes, challenge: bytes, profile: bytes = b"") -> tuple[Claim, bytes]:
        """Judge a DYNO HELLO. Return what the other node has proved, and the reply. Raise Refusal."""
        names, proofs, nonce, place, _ = _read_hello(hello)
        if names[0] not in self.names or self.names[0] not in names:
            raise _other_name(names[0], self.names[0])
        key = self._key_of(proofs[0], b"connect", challenge, nonce)
        own = _proof(self.keys[0], b"connect", challenge, nonce)
        if not any(hmac.compare_digest(own, proof) for proof in proofs):
            raise Refusal(OTHER_KEY)
        answer = msgpack.packb([self.names[0], _proof(self.keys[0], b"accept", challenge, nonce), profile])
        return Claim(names[0], key, place), answer_of(answer)

    def welcomed(self, reply: bytes, challenge: bytes, nonce: bytes) -> Claim:
        """Judge the reply to DYNO HELLO. Raise Refusal."""
        raise_refusal(reply)
        try:
            name, proof, profile, *_ = itertools.chain(msgpack.unpackb(call_answered(reply)), [b""])
            claim = Claim(str(name), self._key_of(proof, b"accept", challenge, nonce), profile=profile)
        except ProtocolError:  # an earlier release
            claim = Claim()
        except (ValueError, TypeError):
            raise Refusal("the reply to DYNO HELLO cannot be read") from None
        self.check(claim)
        return claim

    def _key_of(self, proof: bytes, side: bytes, challenge: bytes, nonce: bytes) -> str:
        for key in self.keys:
            if hmac.compare_digest(proof, _proof(key, side, challenge, nonce)):
                return key
        raise Refusal(OTHER_KEY)


def is_hello(payload: bytes) -> bool:
    return payload.startswith(_HELLO)


def instance_of(hello: bytes) -> bytes:
    """Return the packed instance of the connecting node; see membership.instances. Raise Refusal."""
    return _read_hello(hello)[-1]


def greeting_in(reply: bytes) -> Greeting | None:
    """Read the reply to the first PING. Return None for a bare reply. Raise Refusal."""
    raise_refusal(reply)
    if not reply.startswith(_GREETING):
        return None
    try:
        challenge, *words = reply.removeprefix(_GREETING).decode().split()
        return Greeting(bytes.fromhex(challenge), "tls" in words)
    except ValueError:
        raise Refusal("the reply to PING cannot be read") from None


def raise_refusal(reply: bytes) -> None:
    if reply.startswith(_REFUSED):
        text = reply.removeprefix(_REFUSED).decode(errors="replace").strip()[:SHOWN]
        raise Refusal(text if text.isprintable() else ascii(text))


def _other_name(one: str, other: str) -> Refusal:
    return Refusal("cluster_name differs: " + " and ".join(repr(n[:SHOWN]) if n else "none" for n in (one, other)))


def _proof(key: str, side: bytes, challenge: bytes, nonce: bytes) -> bytes:
    signed = msgpack.packb([b"dynomite-mp peer", side, challenge, nonce])
    return hmac.digest(key.encode(), signed, "sha256") if key else b""


def _read_hello(hello: bytes) -> tuple[list[str], list[bytes], bytes, tuple[str, str], bytes]:
    """Parse DYNO HELLO. Extra fields are ignored, because later releases may append some."""
    reader = hiredis.Reader()
    reader.feed(hello)
    try:
        names, proofs, nonce, datacenter, rack, *more = msgpack.unpackb(reader.gets()[2])
        texts, blobs = [*names, datacenter, rack], [*proofs, nonce]
    except (ValueError, TypeError, hiredis.ProtocolError):
        raise Refusal("DYNO HELLO cannot be read") from None
    has_lists = isinstance(names, list) and isinstance(proofs, list) and names and proofs
    if not has_lists or {*map(type, texts)} != {str} or {*map(type, blobs)} != {bytes}:
        raise Refusal("DYNO HELLO cannot be read")
    return names, proofs, nonce, (datacenter, rack), more[0] if more and isinstance(more[0], bytes) else b""
