"""The supervisor notices new TLS files, and keeps the old credentials if the new files cannot be used."""

import os
from dataclasses import replace

import pytest
from cryptography import x509

from dynomite_mp.config.credentials import read_credentials
from dynomite_mp.config.reading import build
from dynomite_mp.node import credential_memory
from dynomite_mp.supervisor.credential_watch import LOOK_MS, CredentialWatch
from tests.kit.certificates import PEER_NAME, Authority


def test_files_that_change_one_after_the_other_take_effect_together(tmp_path):
    ca = Authority(tmp_path)
    config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **ca.settings("node")})
    first, told = read_credentials(config), []
    watch = CredentialWatch(first, lambda: told.append(credential_memory.read(watch.fd)), now_ms=0)
    cert_file, key_file = ca.issue("next")
    try:
        watch.look(config, LOOK_MS)
        assert not told
        cert_file.replace(config.tls_cert_file)
        watch.look(config, 2 * LOOK_MS)
        assert told[-1].server == first.server and "does not match" in told[-1].reload_error
        key_file.replace(config.tls_key_file)
        watch.look(config, 3 * LOOK_MS)
        assert told[-1].server == read_credentials(config).server != first.server
        assert (len(told), told[-1].reload_error, told[-1].failed_reloads) == (2, "", 1)
    finally:
        os.close(watch.fd)


def test_putting_the_old_files_back_ends_the_error(tmp_path):
    files = Authority(tmp_path).settings("node")
    config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **files})
    watch, good = CredentialWatch(read_credentials(config), lambda: None, now_ms=0), config.tls_cert_file.read_bytes()
    try:
        for number, content in enumerate((good, b"damaged", good), 1):
            config.tls_cert_file.write_bytes(content)
            watch.look(config, number * LOOK_MS)
            assert bool(watch.credentials.reload_error) == (content != good)
    finally:
        os.close(watch.fd)


def without_intermediates(cert_file, key_file):
    cert_file.write_bytes(b"-----BEGIN" + cert_file.read_bytes().split(b"-----BEGIN")[1])
    return cert_file, key_file


RENEWALS = {
    "certificate has expired": lambda root: Authority(root.folder, "old", root, seconds=-60).issue("next", PEER_NAME),
    "append its intermediate": lambda root: without_intermediates(
        *Authority(root.folder, "new", root).issue("next", PEER_NAME)
    ),
    "does not lead to a CA": lambda root: Authority(root.folder, "other").issue("next", PEER_NAME),
}
USES = [
    {"tls_listen": "127.0.0.1:8103"},
    {"peer_tls": "require", "peer_tls_name": PEER_NAME},
    {"datastore_tls": "true", "servers": ["127.0.0.1:6379:1"]},
]


@pytest.mark.parametrize("use", USES, ids=lambda use: next(iter(use)))
@pytest.mark.parametrize("reason", RENEWALS)
def test_a_renewed_chain_that_others_would_refuse_is_not_used(tmp_path, reason, use):
    root = Authority(tmp_path)
    issuer = Authority(tmp_path, "intermediate", root)
    files = issuer.settings("node", PEER_NAME) | {"tls_ca_file": str(root.file)}
    config = build({"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **files, **use})
    first = read_credentials(config)
    watch = CredentialWatch(first, lambda: None, now_ms=0)
    try:
        for new, path in zip(RENEWALS[reason](root), (config.tls_cert_file, config.tls_key_file), strict=True):
            new.replace(path)
        assert reason in watch.read(config)
        assert replace(watch.credentials, reload_error="", failed_reloads=0) == first
        issuer.issue("node", PEER_NAME)
        assert not watch.read(config)
    finally:
        os.close(watch.fd)


@pytest.mark.parametrize(
    ("before", "after", "lost"),
    [
        (["a.example", PEER_NAME], ["b.example", PEER_NAME], "a.example"),
        (["shop.example", "127.0.0.1"], ["shop.example", "127.0.0.2"], "127.0.0.1"),
        (["localhost", "own.example"], ["localhost", "b.example"], "own.example"),
        (["localhost", "*.example"], ["localhost", "b.example"], "own.example"),
        (["a.example", "b.example"], ["a.example"], ""),
        (["a.example"], ["*.example"], ""),
        (["a.dc1.example"], ["*.example"], "a.dc1.example"),
    ],
)
def test_a_certificate_of_another_node_is_not_used(tmp_path, before, after, lost):
    ca = Authority(tmp_path)
    peers = {"peer_tls": "require", "peer_tls_name": PEER_NAME} if PEER_NAME in before else {}
    ports = {"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", "client_advertise": "own.example"}
    config = build({**ports, **peers, **ca.settings("node", *before)})
    watch = CredentialWatch(read_credentials(config), lambda: None, now_ms=0)
    try:
        ca.issue("node", *after)
        error = watch.read(config)
        assert f"does not name {lost}" in error if lost else not error
    finally:
        os.close(watch.fd)


def test_files_that_every_client_would_fail_with_are_not_used(tmp_path, monkeypatch):
    ca, clients = Authority(tmp_path), Authority(tmp_path, "clients")
    files = ca.settings("node", "127.0.0.1") | {"tls_ca_file": str(clients.file), "tls_client_auth": "required"}
    config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **files})
    watch = CredentialWatch(read_credentials(config), lambda: None, now_ms=0)
    try:
        Authority(tmp_path, "clients", seconds=-60)
        assert "no CA in it is valid now" in watch.read(config)
        Authority(tmp_path, "clients")
        assert not watch.read(config)
        monkeypatch.setattr("tests.kit.certificates._alternative", x509.DNSName)
        ca.issue("node", "127.0.0.1")
        assert "does not name 127.0.0.1" in watch.read(config)
    finally:
        os.close(watch.fd)


def cut_short(cert_file, _key_file):
    cert_file.write_bytes(cert_file.read_bytes()[:-100])


WITHOUT_CA_FILE = {
    "renewed": (lambda root, middle: middle.issue("node"), ""),
    "new intermediate": (lambda root, middle: Authority(root.folder, "new", root).issue("node"), ""),
    "no intermediate": (lambda root, middle: without_intermediates(*middle.issue("node")), "lacks an intermediate"),
    "no new intermediate": (
        lambda root, middle: without_intermediates(*Authority(root.folder, "new", root).issue("node")),
        "lacks an intermediate",
    ),
    "cut short": (lambda root, middle: cut_short(*middle.issue("node")), "is incomplete"),
    "public CA lost": (
        lambda root, middle: Authority(root.folder, "new", Authority(root.folder, "other")).issue("node"),
        "unknown CA",
    ),
}


@pytest.mark.parametrize("case", WITHOUT_CA_FILE)
def test_without_a_ca_file_a_chain_is_compared_with_the_old_one(tmp_path, monkeypatch, case):
    root, (renew, reason) = Authority(tmp_path), WITHOUT_CA_FILE[case]
    if "public" in case:
        monkeypatch.setenv("SSL_CERT_FILE", str(root.file))
    cert_file, key_file = (middle := Authority(tmp_path, "middle", root)).issue("node")
    files = {"tls_cert_file": str(cert_file), "tls_key_file": str(key_file)}
    config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **files})
    watch = CredentialWatch(first := read_credentials(config), lambda: None, now_ms=0)
    try:
        renew(root, middle)
        error = watch.read(config)
        assert reason in error if reason else not error
        assert (watch.credentials.server == first.server) == bool(reason)
    finally:
        os.close(watch.fd)


@pytest.fixture
def watching(request):
    def watch_of(settings, **options):
        config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **settings})
        watch = CredentialWatch(read_credentials(config), lambda: None, now_ms=0, **options)
        request.addfinalizer(lambda: os.close(watch.fd))
        return watch, config

    return watch_of


def test_only_the_peers_judge_a_change_from_files_to_the_cluster_key(tmp_path, watching):
    watch, config = watching(Authority(tmp_path).settings("node", PEER_NAME) | USES[1] | {"cluster_key": "k" * 32})
    assert not watch.read(replace(config, peer_tls_name=None))


def test_a_certificate_that_only_openssl_reads_is_used_for_clients(tmp_path, watching):
    ca = Authority(tmp_path)
    files = ca.settings("node", PEER_NAME, "::1")
    (watch, config), (peers, peer_config) = watching(files), watching(files | USES[1])
    no_ca_with_path_length = x509.UnrecognizedExtension(x509.OID_BASIC_CONSTRAINTS, bytes.fromhex("3003020100"))
    ca.issue("node", PEER_NAME, "::1", extension=no_ca_with_path_length)
    assert not watch.read(config)
    assert "an extension is invalid" in peers.read(peer_config)


def test_an_unexpected_error_in_a_check_keeps_the_old_files(tmp_path, watching):
    ca = Authority(tmp_path)
    watch, config = watching(ca.settings("node"), try_out=lambda *_arguments: 1 / 0)
    first = watch.credentials.server
    ca.issue("node")
    assert "ZeroDivisionError" in watch.read(config) and watch.credentials.server == first


@pytest.mark.parametrize("in_use", ["a.example", "unnamed.example"])
def test_a_common_name_must_stay_only_if_clients_use_it(tmp_path, watching, in_use):
    ca = Authority(tmp_path)
    watch, config = watching(ca.settings("node", common_name="a.example"), server_names=lambda: [in_use])
    ca.issue("node", common_name="b.example")
    assert bool(watch.read(config)) == (in_use == "a.example")


@pytest.mark.parametrize("case", ["other CA", "no intermediate"])
def test_without_a_ca_file_a_certificate_keeps_its_private_ca(tmp_path, watching, case):
    cert_file, key_file = (root := Authority(tmp_path)).issue("node")
    watch, config = watching({"tls_cert_file": str(cert_file), "tls_key_file": str(key_file)})
    without_intermediates(*Authority(tmp_path, "new", root if case == "no intermediate" else None).issue("node"))
    assert "unknown CA" in watch.read(config)
