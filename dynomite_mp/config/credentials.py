"""A node's certificates, keys and cluster identity: read from the files that the configuration names, and checked.

    Config --read_credentials--> Credentials (plain data) --TlsFiles.context--> ssl.SSLContext

Invariants: credentials that were read without an error have passed a handshake. A context is never changed after it is
built, because loading a certificate into a context that is in use can leave it without a matching key.
`cryptography` is imported only by a node that uses TLS: it takes several MB.
"""

import contextlib
import ipaddress
import logging
import os
import ssl
import time
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dynomite_mp.config.settings import Config
from dynomite_mp.config.values import ClientAuth, ClientUser, PeerTls
from dynomite_mp.errors import ConfigError

if TYPE_CHECKING:
    from cryptography import x509

STRONG_KEY_CHARACTERS: Final = 32  # a certificate lets anybody test guesses of the cluster key offline
FILE_LIMIT_BYTES: Final = 4 << 20
HANDSHAKE_ROUNDS: Final = 4
MAKE_KEY: Final = "`dynomite-mp secret` makes one"

NamedFile = tuple[str, Path]  # a setting and its value


@dataclass(frozen=True, slots=True)
class Expiry:
    """When a certificate ends."""

    setting: str
    subject: str
    at_s: int


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """What one kind of link presents and trusts, as PEM."""

    chain: bytes = b""
    key: bytes = field(default=b"", repr=False)
    ca: bytes = b""
    """Empty: a client trusts the system's CAs."""
    name: str = ""
    """The name that the other side's certificate must carry."""
    expiries: tuple[Expiry, ...] = ()
    issuers: bytes = b""
    """The known CAs that have signed the certificate."""
    is_vouched_for: bool = False
    """The chain leads to a CA of `ca`."""

    @property
    def trust(self) -> tuple[bytes, bytes, str]:
        """What open links depend on. It stays the same when a CA renews the certificate."""
        return self.issuers, self.ca, self.name

    def authorities(self) -> list[bytes]:
        """Return the trusted certificates as DER."""
        footer = "-----END CERTIFICATE-----"
        return [ssl.PEM_cert_to_DER_cert(part.lstrip() + footer) for part in self.ca.decode().split(footer)[:-1]]

    def context(self, *, is_server: bool, verify: ssl.VerifyMode = ssl.CERT_REQUIRED) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
        context.options |= ssl.OP_NO_RENEGOTIATION  # so a write never has to wait for a read
        context.check_hostname &= verify is not ssl.CERT_NONE
        context.verify_mode = verify
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA may be the one that is trusted
        if self.ca:
            context.load_verify_locations(cadata=self.ca.decode())
        elif not is_server:
            context.load_default_certs()
        if self.chain:
            with open(os.memfd_create("certificate"), "wb") as file:  # `ssl` reads keys only from a path
                file.write(self.key + self.chain)
                file.flush()
                context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        return context


@dataclass(frozen=True, slots=True)
class Credentials:
    """Everything about TLS and cluster identity that can change while the node runs."""

    server: TlsFiles | None = None
    """For tls_listen and stats_tls."""
    client_auth: ClientAuth = ClientAuth.NO
    client_user: ClientUser = ClientUser.OFF
    datastore: TlsFiles | None = None
    peers: TlsFiles | None = None
    peer_tls: PeerTls = PeerTls.OFF
    cluster_names: tuple[str, ...] = ("",)
    cluster_keys: tuple[str, ...] = field(default=("",), repr=False)
    reload_error: str = ""
    """Why newer files were refused."""
    failed_reloads: int = 0

    @property
    def expiries(self) -> list[Expiry]:
        in_use = (files for files in (self.server, self.datastore, self.peers) if files is not None)
        return list(dict.fromkeys(expiry for files in in_use for expiry in files.expiries))


def read_credentials(config: Config) -> Credentials:
    """Read and check the files that are in use. Raise ConfigError."""
    credentials = Credentials(
        _server_files(config) if config.tls_listen or config.stats_tls else None,
        config.tls_client_auth,
        config.tls_client_user,
        _tried(datastore_files(config), is_server=False) if config.datastore_tls and config.datastore else None,
        _peer_files(config) if config.peer_tls is not PeerTls.OFF else None,
        config.peer_tls,
        config.cluster_names,
        config.cluster_keys,
    )
    if config.datastore_tls and config.is_on_disk:
        datastore_files(config)  # only checked here: the MySQL driver reads them itself
    if config.peer_tls is PeerTls.REQUIRE and config.enable_gossip and "" in config.cluster_keys:
        raise ConfigError(
            "peer_tls: require needs a cluster_key, without the entry `none`, because unsigned gossip can claim tokens",
            MAKE_KEY,
        )
    return credentials


def check_renewal(old: Credentials, new: Credentials) -> None:
    """Raise ConfigError if those who trusted a certificate would refuse its successor, or if no new CA is valid."""
    for before, after in (old.server, new.server), (old.datastore, new.datastore), (old.peers, new.peers):
        if after is None or not after.expiries:  # it has no files, as when cluster_key supplies the certificates
            continue
        if after.ca not in (b"", before and before.ca):
            _check_authorities(after)
        if before and before.is_vouched_for and after.chain and after.ca and not after.is_vouched_for:
            if after is not new.peers and not _handshake_error(after, b"", is_server=True):
                continue
            raise ConfigError(
                f"{after.expiries[0].setting}: the certificate does not lead to a CA in {after.expiries[-1].setting}",
                "append its intermediate certificates to its file, or first add its CA to the CA file of every node",
            )
    for before, after in (old.server, new.server), (old.datastore, new.datastore):
        if before and after and before.chain and after.chain not in (b"", before.chain) and not after.is_vouched_for:
            _check_without_ca_file(before, after)
    if old.server and new.server and old.server.chain != new.server.chain:
        _check_own_intermediates(new.server)


def _check_own_intermediates(files: TlsFiles) -> None:
    """An intermediate certificate in the CA file hides a wrong one in the chain, but clients may have only the root."""
    if why := _error_with_roots(files):
        raise ConfigError(
            f"{files.expiries[0].setting}: clients that trust only the root CA would refuse this chain ({why})",
            "append the current intermediate certificates of its issuer to its file",
        )


def _error_with_roots(files: TlsFiles) -> str:
    """Return why the chain leads neither to a root CA nor to its own last certificate, or ""."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    known = x509.load_pem_x509_certificates(files.ca + files.chain)
    trusted = b"".join(one.public_bytes(Encoding.PEM) for one in known if one.subject == one.issuer or one is known[-1])
    why = _handshake_error(files, trusted, is_server=True)
    return why if why and _handshake_error(files, b"", is_server=True) else ""


def _check_authorities(files: TlsFiles) -> None:
    from cryptography import x509

    dates = ((one.not_valid_before_utc, one.not_valid_after_utc) for one in x509.load_pem_x509_certificates(files.ca))
    if not any(first.timestamp() <= time.time() <= last.timestamp() for first, last in dates):
        raise ConfigError(f"{files.expiries[-1].setting}: no CA in it is valid now", "put a current CA into the file")


def _check_without_ca_file(before: TlsFiles, after: TlsFiles) -> None:
    """The node does not have the other side's CAs, so it judges by the system's CAs and by the old chain."""
    from cryptography import x509

    if not _handshake_error(after, b"", is_server=True):
        return
    old, new = (x509.load_pem_x509_certificates(files.chain) for files in (before, after))
    intermediates = {one.subject for one in old[1:] if one.subject != one.issuer}
    is_cut = new[-1].issuer in intermediates or (intermediates and len(new) == 1 and new[0].subject != new[0].issuer)
    has_other_ca = old[0].subject != old[0].issuer and {one.issuer for one in old}.isdisjoint(one.issuer for one in new)
    if is_cut or has_other_ca or not _handshake_error(before, b"", is_server=True):
        raise ConfigError(
            f"{after.expiries[0].setting}: the new chain lacks an intermediate certificate, or has an unknown CA",
            "append its intermediate certificates to its file; if clients trust its issuer, add that to tls_ca_file",
        )


def check_names(old: Credentials, new: Credentials, config: Config, in_use: Iterable[str] = ()) -> None:
    """Raise ConfigError if the clients' certificate drops the node's own address, a name `in_use`, or all of its names.

    Such a certificate is probably another node's. Some names may go, as when a cluster shrinks.
    """
    if old.server is None or new.server is None or old.server.chain == new.server.chain:
        return
    shared = {(config.peer_tls_name or "").lower()}
    (old_names, old_common), (after, new_common) = _names_in(old.server), _names_in(new.server)
    before = old_names - shared
    lost = {name for name in before if not any(_covers(one, name) or _covers(name, one) for one in after)}
    addresses = config.tls_listen, config.stats_listen, config.client_advertise or config.advertise or config.dyn_listen
    own = {address.host.lower() for address in addresses if address}
    was_named = _covered(own, before) | _covered(in_use, old_names | old_common)
    if missed := lost if lost and lost == before else was_named - _covered(was_named, after | new_common):
        raise ConfigError(
            f"{new.server.expiries[0].setting}: the new certificate does not name {min(missed)}, as the old one does",
            "issue one with that name, or with an address as IP: and not DNS:; if no client uses the name any more,"
            " restart the node",
        )


def _covered(hosts: Iterable[str], names: set[str]) -> set[str]:
    return {host for host in hosts for name in names if _covers(name, host)}


def _covers(name: str, host: str) -> bool:
    """Match as a TLS client does: a wildcard stands for one label of a DNS name."""
    return name == host or (name == f"*.{host.partition('.')[2]}" and not _is_address(host))


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _names_in(files: TlsFiles) -> tuple[set[str], set[str]]:
    """Return the certificate's DNS names and addresses, and the common names that count if it has no DNS name.

    Clients ignore an address that is a DNS name. OpenSSL reads the names, because `cryptography` refuses some
    extensions that clients accept.
    """
    client = TlsFiles(ca=files.chain).context(is_server=False, verify=ssl.CERT_NONE)
    session: Any = _handshake(files.context(is_server=True, verify=ssl.CERT_NONE), client, is_server=True)
    fields = session._sslobj.get_unverified_chain()[0].get_info()  # `getpeercert` would fail for an expired one
    alternatives = fields.get("subjectAltName", ())
    names = {name.lower() for kind, name in alternatives if kind == "DNS" and not _is_address(name)}
    addresses = {str(ipaddress.ip_address(name)) for kind, name in alternatives if kind == "IP Address"}
    subject = (pair for part in fields.get("subject", ()) for pair in part)
    common = {name.lower() for kind, name in subject if kind == "commonName" and not _is_address(name)}
    return names | addresses, set() if names else common


def trusting(ca_file: str | Path | None) -> ssl.SSLContext:
    """Return a client's context that trusts these CAs, or the system's. It accepts the same certificates as a node."""
    context = ssl.create_default_context(cafile=ca_file)
    # From Python 3.13 on, the default refuses a CA without a key usage, such as one from a plain `openssl req -x509`.
    context.verify_flags = (context.verify_flags & ~ssl.VERIFY_X509_STRICT) | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def datastore_files(config: Config) -> TlsFiles:
    host = config.datastore.address.host if config.datastore else ""
    return _read_files(config, "datastore_", config.datastore_tls_name or host or "localhost")


def datastore_paths(config: Config) -> dict[str, str | None]:
    """Return the datastore's TLS files by path, for a database driver that reads them itself."""
    paths = {
        "ca": config.datastore_tls_ca_file or config.tls_ca_file,
        "cert": config.datastore_tls_cert_file or config.tls_cert_file,
        "key": config.datastore_tls_key_file or config.tls_key_file,
    }
    absolute = {name: str(path.absolute()) if path else None for name, path in paths.items()}
    return absolute | {"password": config.tls_key_password}


def node_files(config: Config, *, with_key: bool) -> TlsFiles:
    """Return the shared certificate and CA, for a command that connects to a node.

    A running node keeps its old certificate if the new file cannot be used. The CA alone then verifies that node.
    """
    try:
        return _read_files(config, "", "", with_key=with_key)
    except ConfigError as problem:
        if config.tls_ca_file is None:
            raise
        files = _read_files(replace(config, tls_cert_file=None, tls_key_file=None), "", "")
        logging.getLogger(__name__).warning("connecting without the node's certificate: %s", problem)
        return files


def _server_files(config: Config) -> TlsFiles:
    files = _read_files(config, "", "")
    if not files.chain:
        asking = "tls_listen" if config.tls_listen else "stats_tls"
        raise ConfigError(f"{asking} needs a certificate", "set tls_cert_file and tls_key_file")
    if config.tls_client_auth is not ClientAuth.NO and not files.ca:
        raise ConfigError("tls_client_auth needs the CA that signs client certificates", "set tls_ca_file")
    return _tried(files, is_server=True)


def _peer_files(config: Config) -> TlsFiles:
    if config.peer_tls_name is None:
        return _derived_files(config)
    files = _read_files(config, "peer_", config.peer_tls_name)
    if not files.chain or not files.ca:
        raise ConfigError(
            "peer_tls_name needs a certificate and a CA",
            "set tls_cert_file, tls_key_file and tls_ca_file, or the same settings with the prefix peer_",
        )
    from cryptography import x509
    from cryptography.x509.oid import ExtendedKeyUsageOID

    setting = files.expiries[0].setting
    try:
        extensions = [extension.value for extension in x509.load_pem_x509_certificate(files.chain).extensions]
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as failure:
        raise ConfigError(f"{setting}: an extension is invalid ({failure})", "issue another certificate") from None
    names = [name for one in extensions if isinstance(one, x509.SubjectAlternativeName) for name in one]
    if files.name.lower() not in (name.value.lower() for name in names if isinstance(name, x509.DNSName)):
        raise ConfigError(
            f"{setting}: the certificate does not carry peer_tls_name ({files.name}), so other nodes would refuse it",
            "issue one that has this name as a DNS subject alternative name",
        )
    both = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    if any(isinstance(one, x509.ExtendedKeyUsage) and not both <= set(one) for one in extensions):
        raise ConfigError(
            f"{setting}: a node both accepts and opens connections, but the certificate allows only one of these",
            "issue one with the extended key usages serverAuth and clientAuth",
        )
    return _tried(files, is_server=True)


def _derived_files(config: Config) -> TlsFiles:
    from dynomite_mp.config import cluster_ca

    if config.peer_tls_cert_file or config.peer_tls_key_file or config.peer_tls_ca_file:
        raise ConfigError("certificates for peer_tls need peer_tls_name", "set it to a name that only nodes carry")
    keys = tuple(key for key in config.cluster_keys if len(key) >= STRONG_KEY_CHARACTERS)
    if not keys:
        raise ConfigError(
            f"peer_tls needs peer_tls_name and certificates, or a cluster_key of {STRONG_KEY_CHARACTERS} or more"
            " characters",
            MAKE_KEY,
        )
    return TlsFiles(*cluster_ca.issue(keys), cluster_ca.NODE_NAME)


def _read_files(config: Config, prefix: str, name: str, *, with_key: bool = True) -> TlsFiles:
    """Read a link's own files, or the shared files if it has none. A certificate and its key come as a pair."""
    from cryptography.hazmat.primitives.serialization import Encoding

    def named(setting: str) -> NamedFile | None:
        path: Path | None = getattr(config, setting)
        return (setting, path) if path else None

    pair = prefix if named(f"{prefix}tls_cert_file") or named(f"{prefix}tls_key_file") else ""
    cert_file, key_file = named(f"{pair}tls_cert_file"), named(f"{pair}tls_key_file")
    ca_file = named(f"{prefix}tls_ca_file") or named("tls_ca_file")
    if (cert_file is None) != (key_file is None):
        raise ConfigError(f"{pair}tls_cert_file and {pair}tls_key_file go together", "set both")
    chain, key, trusted, expiries = [], b"", [], []
    if cert_file and key_file:
        chain = _certificates(cert_file)
        _check_dates(cert_file, chain[0])
        key = _private_key(key_file, config.tls_key_password, chain[0]) if with_key else b""
        expiries.append(_first_to_expire(cert_file, chain))
    if ca_file:
        trusted = _certificates(ca_file)
        expiries.append(_first_to_expire(ca_file, trusted))
    issuers = [*chain[1:], *(one for one in trusted if chain and _has_signed(one, chain[-1]))]
    chain_pem, ca_pem, issuers_pem = (
        b"".join(one.public_bytes(Encoding.PEM) for one in group) for group in (chain, trusted, issuers)
    )
    files = TlsFiles(chain_pem, key, ca_pem, name, tuple(expiries), issuers_pem)
    if cert_file and key:
        try:
            files.context(is_server=True)
        except ssl.SSLError as failure:  # for example a key that is too short for the system's policy
            raise _unusable(cert_file, f"OpenSSL refuses it ({failure.reason})", "issue another certificate") from None
    return files


def _tried(files: TlsFiles, *, is_server: bool) -> TlsFiles:
    """Raise ConfigError unless the chain passes a handshake with someone who trusts its CA.

    The CA file need not have that CA, since it may be for the other side's certificates only.
    """
    if not files.chain:
        return files
    # A datastore may never ask for the node's certificate, so one that is only for servers passes too.
    sides = (True,) if is_server else (False, True)
    if files.ca and any(not _handshake_error(files, files.ca, is_server=side) for side in sides):
        return replace(files, is_vouched_for=True)
    last = files.chain[files.chain.rindex(b"-----BEGIN") :]
    errors = []
    for trusted in (files.ca + last, b""):
        for side in sides:
            errors.append(_handshake_error(files, trusted, is_server=side))
            if not errors[-1]:
                return files
    raise ConfigError(
        f"{files.expiries[0].setting}: a TLS handshake with this chain fails ({errors[0]})",
        "check the dates and the key usages of the certificate, of its intermediate certificates and of its CA",
    )


def _handshake_error(files: TlsFiles, trusted: bytes, *, is_server: bool) -> str:
    """Present the chain, in memory, to a side that trusts these CAs or else the system's. Return its error, or ""."""
    own = replace(files, ca=b"" if is_server else files.chain).context(is_server=is_server, verify=ssl.CERT_NONE)
    other = replace(files, ca=trusted).context(is_server=not is_server)
    other.check_hostname = False
    try:
        _handshake(own, other, is_server=is_server)
    except ssl.SSLError as failure:
        return str(getattr(failure, "verify_message", None) or failure.reason)
    return ""


def _handshake(own: ssl.SSLContext, other: ssl.SSLContext, *, is_server: bool) -> ssl.SSLObject:
    """Connect two contexts in memory, and return the other side's session."""
    one_way, other_way = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = own.wrap_bio(one_way, other_way, is_server), other.wrap_bio(other_way, one_way, not is_server)
    for end in ends * HANDSHAKE_ROUNDS:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1]


def _has_signed(issuer: "x509.Certificate", certificate: "x509.Certificate") -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def _unusable(file: NamedFile, why: str, hint: str) -> ConfigError:
    return ConfigError(f"{file[0]} {file[1]}: {why}", hint)


def _content(file: NamedFile) -> bytes:
    try:
        with file[1].open("rb") as opened:
            return opened.read(FILE_LIMIT_BYTES)
    except OSError as failure:
        raise _unusable(file, str(failure.strerror), "name a file that the node can read") from None


def _certificates(file: NamedFile) -> "list[x509.Certificate]":
    from cryptography import x509

    content = _content(file)
    if content.count(b"-----BEGIN CERTIFICATE") > content.count(b"-----END CERTIFICATE-----"):  # the parser skips it
        raise _unusable(file, "a certificate in it is incomplete", "copy the whole file")
    try:
        return x509.load_pem_x509_certificates(content)
    except (ValueError, x509.InvalidVersion):
        raise _unusable(file, "it holds no readable certificate", "name a file in PEM format") from None


def _check_dates(file: NamedFile, certificate: "x509.Certificate") -> None:
    first, last = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if time.time() > last.timestamp():
        raise _unusable(file, f"the certificate expired on {last:%Y-%m-%d %H:%M} UTC", "renew it")
    if time.time() < first.timestamp():
        raise _unusable(file, f"the certificate is not valid before {first:%Y-%m-%d %H:%M} UTC", "check the clock")


def _first_to_expire(file: NamedFile, certificates: "list[x509.Certificate]") -> Expiry:
    """Ignore certificates that have expired already, unless all have: CA bundles often keep such ones."""
    valid = [one for one in certificates if one.not_valid_after_utc.timestamp() > time.time()]
    first = min(valid or certificates, key=lambda one: one.not_valid_after_utc)
    return Expiry(file[0], first.subject.rfc4514_string(), int(first.not_valid_after_utc.timestamp()))


def _private_key(file: NamedFile, password: str | None, certificate: "x509.Certificate") -> bytes:
    """Return the key as unencrypted PEM, so that OpenSSL never prompts for a password."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization

    content = _content(file)
    given = password.encode() if password and b"ENCRYPTED" in content else None
    try:
        key = serialization.load_pem_private_key(content, given, unsafe_skip_rsa_key_validation=True)  # slow; own key
    except (ValueError, TypeError, UnsupportedAlgorithm):
        hint = "name a file in PEM format; an encrypted key needs the right tls_key_password"
        raise _unusable(file, "it holds no readable private key", hint) from None
    if key.public_key() != certificate.public_key():
        raise _unusable(file, "the key does not match the certificate", "replace both files")
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
