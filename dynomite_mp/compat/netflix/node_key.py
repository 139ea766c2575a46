"""Adapts the cluster's key to the data path: one cipher per connection, with errors returned as None.

The cryptography is in compat.netflix.crypto.
"""

import os
from collections.abc import Callable
from pathlib import Path

from dynomite_mp.compat.netflix.crypto import SESSION_KEY_BYTES, ClusterKey, PeerCipher
from dynomite_mp.config.reading import Config
from dynomite_mp.enums import SecureServerOption
from dynomite_mp.errors import ConfigError, ProtocolError
from dynomite_mp.protocol.dnode.frames import whole_reply, whole_request


class LinkCipher:
    """One connection's cipher; `sealed_key` goes into the data field of its first frame."""

    def __init__(self, cipher: PeerCipher, sealed_key: bytes, is_whole: Callable[[bytes], bool]) -> None:
        self._cipher = cipher
        self._is_whole = is_whole
        self.sealed_key = sealed_key

    def encrypt(self, plain: bytes) -> bytes:
        return self._cipher.seal(plain)

    def decrypt(self, sealed: bytes) -> bytes | None:
        """Return the plain text, or None if the data cannot be decrypted."""
        try:
            return self._cipher.open(sealed, self._is_whole)
        except ProtocolError:
            return None


class NodeKey:
    """The key file of the node."""

    def __init__(self, key: ClusterKey, mbuf_size_bytes: int) -> None:
        self._key = key
        self._mbuf_size_bytes = mbuf_size_bytes

    @classmethod
    def load(cls, path: Path, mbuf_size_bytes: int) -> "NodeKey":
        """Raises ConfigError when the file is missing or holds no usable key."""
        try:
            pem = path.read_bytes()
        except OSError as failure:
            raise ConfigError(f"pem_key_file {path}: {failure.strerror}", "name the key file of the cluster") from None
        return cls(ClusterKey.from_pem(pem), mbuf_size_bytes)

    def new_link(self, random_bytes: Callable[[int], bytes] = os.urandom) -> LinkCipher:
        """Return a cipher with a new session key for an outgoing connection. It decrypts replies."""
        session_key = random_bytes(SESSION_KEY_BYTES)
        cipher = PeerCipher(session_key, self._mbuf_size_bytes)
        return LinkCipher(cipher, self._key.wrap(session_key), whole_reply)

    def open_key(self, data: bytes) -> LinkCipher | None:
        """Return the cipher for an incoming connection, from the key in its first frame. It decrypts requests."""
        try:
            session_key = self._key.unwrap(data)
        except ProtocolError:
            return None
        return LinkCipher(PeerCipher(session_key, self._mbuf_size_bytes), b"", whole_request)


def node_key(config: Config) -> NodeKey | None:
    """Load this node's key. Return None if no link is encrypted."""
    if config.secure_server_option is SecureServerOption.NONE:
        return None
    return NodeKey.load(config.pem_key_file, config.mbuf_size)
