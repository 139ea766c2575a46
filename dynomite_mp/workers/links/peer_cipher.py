"""What a link needs from the cipher of `secure_server_option`, and which links use it. compat/netflix implements it."""

from collections.abc import Callable
from typing import Protocol

from dynomite_mp.enums import SecureServerOption
from dynomite_mp.membership.topology import Node


class LinkCipher(Protocol):
    """One connection's cipher; `sealed_key` goes into the data field of its first frame."""

    sealed_key: bytes

    def encrypt(self, plain: bytes) -> bytes: ...

    def decrypt(self, sealed: bytes) -> bytes | None:
        """Return the plain text, or None if the data cannot be decrypted."""


class NodeKey(Protocol):
    def new_link(self) -> LinkCipher:
        """Return the cipher for an outgoing connection."""

    def open_key(self, data: bytes) -> LinkCipher | None:
        """Return the cipher for an incoming connection, from the key in its first frame."""


def secured_by(option: SecureServerOption) -> Callable[[Node, Node], bool]:
    """Return a function that says whether the link from one node to another is encrypted."""
    rules: dict[SecureServerOption, Callable[[Node, Node], bool]] = {
        SecureServerOption.NONE: lambda _here, _there: False,
        SecureServerOption.DATACENTER: lambda here, there: here.dc != there.dc,
        SecureServerOption.RACK: lambda here, there: here.dc != there.dc or here.rack != there.rack,
        SecureServerOption.ALL: lambda _here, _there: True,
    }
    return rules[option]
