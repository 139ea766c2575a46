"""Certificate files are checked before a node uses them, and commands connect with them."""

import asyncio
import ssl

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from dynomite_mp.config.credentials import read_credentials, trusting
from dynomite_mp.config.reading import Address, build
from dynomite_mp.errors import ConfigError
from dynomite_mp.node import connections
from tests.kit.certificates import PEER_NAME, Authority

BASE = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}
CLIENTS = {"tls_listen": "127.0.0.1:8103"}
PEERS = {"peer_tls": "require", "peer_tls_name": PEER_NAME}
KEY = "k" * 32


def read(values):
    return read_credentials(build(BASE | values))


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (lambda ca: CLIENTS, "tls_listen needs a certificate"),
        (lambda ca: CLIENTS | ca.settings("a", seconds=-60), "tls_cert_file .* expired on"),
        (lambda ca: CLIENTS | ca.settings("a") | {"tls_key_file": str(ca.issue("b")[1])}, "does not match"),
        (lambda ca: CLIENTS | ca.settings("a", password=b"p"), "needs the right tls_key_password"),
        (lambda ca: CLIENTS | ca.settings("a") | {"tls_ca_file": __file__}, "tls_ca_file .* no readable certificate"),
        (lambda ca: CLIENTS | ca.settings("a") | {"tls_ca_file": str(ca.folder / "none")}, "No such file"),
        (lambda ca: CLIENTS | {"tls_cert_file": str(ca.file)}, "go together"),
        (lambda ca: PEERS | ca.settings("a", "other.example"), "does not carry peer_tls_name"),
        (lambda ca: PEERS | ca.settings("a", PEER_NAME, usages=[ExtendedKeyUsageOID.SERVER_AUTH]), "clientAuth"),
        (lambda ca: PEERS | ca.settings("a", PEER_NAME) | {"enable_gossip": "true", "tokens": "0"}, "unsigned gossip"),
        (lambda ca: {"peer_tls": "accept", "cluster_key": "short"}, "32 or more characters; `dynomite-mp secret`"),
        (lambda ca: {"peer_tls": "accept", "cluster_key": KEY, "peer_tls_ca_file": str(ca.file)}, "peer_tls_name"),
    ],
)
def test_what_cannot_work_is_refused_with_its_reason(ca, values, message):
    with pytest.raises(ConfigError, match=message):
        read(values(ca))


def test_an_encrypted_key_is_opened_and_never_shown(ca):
    credentials = read(CLIENTS | ca.settings("a", password=b"p") | {"tls_key_password": "p", "cluster_key": KEY})
    assert credentials.server.context(is_server=True)
    assert "PRIVATE" not in repr(credentials) and KEY not in repr(credentials)
    assert [(one.setting, one.subject) for one in credentials.expiries] == [
        ("tls_cert_file", "CN=a"), ("tls_ca_file", "CN=ca"),
    ]  # fmt: skip


def test_equal_cluster_keys_give_the_same_ca():
    first, other, again = (read({"peer_tls": "require", "cluster_key": key}).peers for key in (KEY, KEY + "2", KEY))
    assert first.ca == again.ca != other.ca and first.key != again.key


async def test_commands_connect_with_the_configured_tls(ca):
    files = ca.settings("a", "db.example")

    async def greet(_reader, writer):
        writer.write(b"hello\n")
        writer.close()

    context = read(CLIENTS | files).server.context(is_server=True)  # asks for a client certificate
    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        node = build(BASE | files | {"tls_listen": f"0.0.0.0:{port}", "tls_client_auth": "required"})
        with await asyncio.to_thread(connections.client_port(node).connect, 30) as sock:
            assert await asyncio.to_thread(sock.recv, 6) == b"hello\n"
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            await connections.client_port(node, Address("127.0.0.1", port)).open()
        store = {"servers": f"127.0.0.1:{port}:1", "datastore_tls": "true", "datastore_tls_name": "db.example"}
        reader, writer = await connections.datastore(build(BASE | files | store)).open()
        assert await reader.readline() == b"hello\n"
        writer.close()


def test_a_certificate_that_is_only_for_clients_cannot_serve_them(ca):
    with pytest.raises(ConfigError, match="a TLS handshake with this chain fails"):
        read(CLIENTS | ca.settings("node", usages=[ExtendedKeyUsageOID.CLIENT_AUTH]))


def test_the_ca_file_may_be_for_the_clients_only(ca, tmp_path):
    assert read(CLIENTS | ca.settings("node") | {"tls_ca_file": str(Authority(tmp_path, "clients").file)}).server


def test_a_command_accepts_the_same_cas_as_a_node_with_every_python(ca):
    flags = read(CLIENTS | ca.settings("node")).server.context(is_server=False).verify_flags
    assert trusting(ca.file).verify_flags == flags and not flags & ssl.VERIFY_X509_STRICT
