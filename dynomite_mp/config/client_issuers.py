"""Compares a new CA file with the CAs that have signed the certificates of connected clients."""

import functools
import hashlib
from collections.abc import Collection

from dynomite_mp.config.credentials import Credentials
from dynomite_mp.config.values import ClientAuth
from dynomite_mp.errors import ConfigError


def check_client_issuers(old: Credentials, new: Credentials, in_use: Collection[str]) -> None:
    """Raise ConfigError if the new CA file would refuse every connected client. `in_use` has `fingerprint`s."""
    if old.server is None or new.server is None or new.client_auth is ClientAuth.NO:
        return
    before, after = (set(map(fingerprint, files.authorities())) for files in (old.server, new.server))
    if not before.isdisjoint(in_use) and after.isdisjoint(in_use):
        raise ConfigError(
            "tls_ca_file: it no longer has the CA of any connected client",
            "keep that CA until a client is connected with a new certificate, or first close those connections",
        )


@functools.lru_cache(maxsize=256)
def fingerprint(authority: bytes) -> str:
    """Identify a CA's certificate, given as DER, by its public key. So a renewal with the same key changes nothing."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    try:
        key = x509.load_der_x509_certificate(authority).public_key()
    except (ValueError, x509.InvalidVersion, UnsupportedAlgorithm):  # only OpenSSL can read it
        return hashlib.sha256(authority).hexdigest()
    return x509.SubjectKeyIdentifier.from_public_key(key).digest.hex()
