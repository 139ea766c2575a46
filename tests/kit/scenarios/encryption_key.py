"""The RSA key file for a cluster with encrypted links."""

from __future__ import annotations

from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa


def make_key(directory: Path) -> Path:
    """An RSA key as C Dynomite needs it: 1024 bits, PKCS#1."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=1024)
    path = directory / "dynomite.pem"
    path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
    )
    return path
