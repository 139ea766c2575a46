"""Certificates for links between nodes, derived from `cluster_key`, for clusters that have no CA.

Every node derives the same Ed25519 CA from the same key, and signs a fresh key of its own with it. The dates of these
certificates are fixed and wide, so clocks do not matter. No key is ever written to a file.
"""

import datetime
import functools
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

# Nodes of different releases must derive the same CA, so none of these may change.
NODE_NAME: Final = "node.dynomite-mp.invalid"
LABEL: Final = b"dynomite-mp peer CA 1"
NOT_BEFORE: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
NOT_AFTER: Final = datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)


@functools.lru_cache(maxsize=1)  # the same keys give the same certificate, so that a reload sees no change
def issue(cluster_keys: tuple[str, ...]) -> tuple[bytes, bytes, bytes]:
    """Return a certificate signed by the first cluster key, its private key, and the CAs of all keys, as PEM."""
    authorities = [_authority(cluster_key) for cluster_key in cluster_keys]
    ca_key, ca = authorities[0]
    key = Ed25519PrivateKey.generate()
    certificate = (
        _builder(_name(NODE_NAME), ca.subject, key, x509.random_serial_number())
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(NODE_NAME)]), critical=False)
        .sign(ca_key, None)
    )
    pem = serialization.Encoding.PEM
    return (
        certificate.public_bytes(pem),
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        b"".join(authority.public_bytes(pem) for _, authority in authorities),
    )


def _authority(cluster_key: str) -> tuple[Ed25519PrivateKey, x509.Certificate]:
    key = Ed25519PrivateKey.from_private_bytes(HKDF(hashes.SHA256(), 32, None, LABEL).derive(cluster_key.encode()))
    name = _name(f"dynomite-mp cluster {key.public_key().public_bytes_raw()[:8].hex()}")  # issuers are found by name
    builder = _builder(name, name, key, 1).add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    return key, builder.sign(key, None)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _builder(subject: x509.Name, issuer: x509.Name, key: Ed25519PrivateKey, serial: int) -> x509.CertificateBuilder:
    return x509.CertificateBuilder(issuer, subject, key.public_key(), serial, NOT_BEFORE, NOT_AFTER)
