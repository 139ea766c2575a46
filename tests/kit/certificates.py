"""A certificate authority for tests. Certificates are made when a test needs them, so no key is committed."""

import datetime
import ipaddress
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

PEER_NAME = "nodes.example"
PEM = serialization.Encoding.PEM


class Authority:
    """Writes its own certificate to `folder/NAME.crt`, and issues others beside it."""

    def __init__(self, folder: Path, name="ca", parent=None, seconds=3650 * 86400):
        """With a `parent`, it is an intermediate CA: its certificate follows each one that it issues."""
        self.folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(name)
        builder = (parent or self)._builder(self._name, self._key, seconds)
        certificate = builder.add_extension(x509.BasicConstraints(True, None), True).add_extension(
            x509.KeyUsage(False, False, False, False, False, True, True, False, False), True
        )
        self.file = folder / f"{name}.crt"
        self.file.write_bytes(certificate.sign((parent or self)._key, hashes.SHA256()).public_bytes(PEM))
        self._chain = self.file.read_bytes() + parent._chain if parent else b""

    def issue(self, stem, *names, common_name=None, seconds=30 * 86400, password=None, usages=(), extension=None):
        """Write STEM.crt and STEM.key, and return their paths. `names` are DNS names, addresses or URIs."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = self._builder(_name(common_name or stem), key, seconds)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(map(_alternative, names)), False)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
        if extension:
            builder = builder.add_extension(extension, False)
        locked = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
        contents = {
            self.folder / f"{stem}.crt": builder.sign(self._key, hashes.SHA256()).public_bytes(PEM) + self._chain,
            self.folder / f"{stem}.key": key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, locked),
        }
        for path, content in contents.items():
            path.with_suffix(".new").write_bytes(content)
            path.with_suffix(".new").replace(path)
        return tuple(contents)

    def settings(self, stem, *names, **options):
        """Issue a certificate, and return the settings that make a node use it."""
        cert_file, key_file = self.issue(stem, *names, **options)
        return {"tls_cert_file": str(cert_file), "tls_key_file": str(key_file), "tls_ca_file": str(self.file)}

    def client_context(self, pair=None):
        context = ssl.create_default_context(cafile=self.file)
        if pair:
            context.load_cert_chain(*pair)
        return context

    def _builder(self, subject, key, seconds):
        now = datetime.datetime.now(datetime.UTC)
        dates = now - datetime.timedelta(days=2), now + datetime.timedelta(seconds=seconds)
        return (
            x509.CertificateBuilder(self._name, subject, key.public_key(), x509.random_serial_number(), *dates)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), False)
        )


def _name(common_name):
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _alternative(name):
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.UniformResourceIdentifier(name) if "://" in name else x509.DNSName(name)
