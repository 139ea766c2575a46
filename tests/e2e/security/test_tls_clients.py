"""One node with TLS at its client port, its admin port and its datastore."""

import asyncio
import contextlib
import hashlib
import http.client
import os
import shutil
import socket
import ssl
import subprocess

import hiredis
import pymemcache
import pytest
import redis
import yaml

from dynomite_mp.cli.console import load
from dynomite_mp.client import DynoMemcache, DynoRedis
from dynomite_mp.client import asyncio as for_asyncio
from dynomite_mp.config.credentials import TlsFiles
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.gossip.seeds import SeedError
from dynomite_mp.metrics import status
from dynomite_mp.metrics.node import read_cluster
from dynomite_mp.workers.gossip.seed_sources import FloridaSource
from tests.kit.certificates import Authority
from tests.kit.cluster import Cluster, counters_of, many
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.nodes import CLIENT_PORT, REPO, STATS_PORT, Nodes, Resp, wait_for
from tests.kit.tls import TLS_PORT, TlsStore, client_of, issue, reload, secure

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="needs a redis-server that is built with TLS")

USERS = "user default on nopass ~* &* +@all\nuser app on >app ~app:* +@all\nuser spiffe://a/b on ~* +@all\n"
STORE_PASSWORD = "hunter2"


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def node(ca, block, tmp_path_factory):
    nodes = Nodes(block, tmp_path_factory.mktemp("tls"))
    (ca.folder / "users.acl").write_text(USERS)
    made = nodes.make(
        stats_tls=True, tls_client_auth="optional", tls_client_user="cn", aclfile=ca.folder / "users.acl",
        datastore_password=STORE_PASSWORD, cluster_mode="slots", hash="redis_slot", hash_tag='"{}"',
        client_hard_limit_bytes=16 << 20,
    )  # fmt: skip
    made.conf |= issue(made, ca) | {"tls_listen": f"{made.host}:{TLS_PORT}"}
    with TlsStore(made, ca, "--requirepass", STORE_PASSWORD):
        try:
            yield made.start()
        finally:
            nodes.destroy()


def https(node, ca, path):
    with contextlib.closing(http.client.HTTPSConnection(node.host, STATS_PORT, context=ca.client_context())) as line:
        line.request("GET", path)
        return line.sock.getpeercert()["serialNumber"], line.getresponse().read().decode()


def test_usual_clients_work(node, ca):
    for kind in (redis.Redis, DynoRedis):
        with kind.from_url(f"rediss://{node.host}:{TLS_PORT}", ssl_ca_certs=str(ca.file)) as client:
            assert client.set("k", kind.__name__) and client.get("k") == kind.__name__.encode()
    command = ["redis-cli", "--tls", "--cacert", ca.file, "-h", node.host, "-p", str(TLS_PORT), "GET", "k"]
    assert subprocess.run(command, capture_output=True, check=True).stdout == b"DynoRedis\n"


def test_all_connections_to_the_datastore_use_tls(node, ca):
    with client_of(node, ca) as client, client_of(node, ca) as monitor:
        assert monitor.call("MONITOR") == b"OK"  # an asyncio stream
        assert many(client, [("WATCH", "w"), ("MULTI",), ("INCR", "w"), ("EXEC",)])[-1] == [1]  # a lent connection
        assert client.call("EVAL", "return redis.call('ECHO', 'inside')", 0) == b"inside"
        wait_for(lambda: b"lua" in monitor.reply(), what="the script's call")
    with node.store() as store:  # while it is monitored, it takes seconds to quote another test's large value
        assert store.call("AUTH", STORE_PASSWORD) == b"OK"
        wait_for(lambda: b"flags=O" not in store.call("CLIENT", "LIST"), what="the end of the node's MONITOR")


def test_large_values_reach_a_slow_reader_whole(node, ca):
    value = os.urandom(3 << 20)
    with client_of(node, ca) as client:
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        assert client.call("SET", "large", value) == b"OK"
        client.send_raw(hiredis.pack_command(("GET", "large")) * 4 + b"QUIT\r\n")
        assert node.call("PING") == b"PONG"  # meanwhile
        assert {hashlib.sha256(client.reply()).digest() for _ in range(4)} == {hashlib.sha256(value).digest()}
        assert client.reply() == b"OK" and client.at_eof()


def test_the_encrypted_stream_may_be_cut_at_every_byte(node, ca):
    incoming, outgoing, reply = ssl.MemoryBIO(), ssl.MemoryBIO(), b""
    session = ca.client_context().wrap_bio(incoming, outgoing, server_hostname=node.host)
    with Resp(node.host, TLS_PORT, 30) as raw, node.connect() as other:

        def until_done(step):
            while True:
                with contextlib.suppress(ssl.SSLWantReadError):
                    return step()
                for byte in outgoing.read():
                    raw.send_raw(bytes([byte]))
                    other.call("PING")  # so the node reads each byte by itself
                incoming.write(raw.sock.recv(65536))

        until_done(session.do_handshake)
        session.write(b"SET cut 1\r\nINCR")
        session.write(b" cut\r\n")
        while reply.count(b"\n") < 2:
            reply += until_done(session.read)
        assert reply == b"+OK\r\n:2\r\n"
        until_done(session.unwrap)  # the node answers close_notify


def test_many_clients_get_their_own_replies(node, ca):
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(client_of(node, ca)) for _ in range(12)]
        for size in (1, 40_000, 1):
            for number, client in enumerate(clients):
                client.send_raw(hiredis.pack_command(("ECHO", b"%d" % number * size)) * 3)
            assert all(one.reply() == b"%d" % number * size for number, one in enumerate(clients) for _ in range(3))


def test_a_certificate_logs_in_its_user(node, ca):
    for name, user in (("app", b"app"), ("nobody", b"default")):
        with client_of(node, ca, ca.issue(name)) as client:
            assert client.call("ACL", "WHOAMI") == user
            assert isinstance(client.call("GET", "other"), hiredis.ReplyError) == (name == "app")
    reload(node, tls_client_user="uri", tls_client_auth="required")
    pair = ca.issue("service", "spiffe://a/b")
    wait_for(lambda: client_of(node, ca, pair).call("ACL", "WHOAMI") == b"spiffe://a/b", what="the new settings")
    with pytest.raises(OSError), client_of(node, ca) as client:
        client.call("PING")
    node.logged("it presented no certificate")
    reload(node, tls_client_user="cn", tls_client_auth="optional")
    wait_for(lambda: client_of(node, ca).call("PING"), what="the old settings")


def test_clients_that_are_refused_are_logged_with_the_reason(node, ca, tmp_path):
    for pair, reason in (
        (Authority(tmp_path).issue("app"), "its certificate is not from a trusted CA"),
        (ca.issue("old", seconds=-60), "its certificate has expired"),
    ):
        with pytest.raises(OSError), client_of(node, ca, pair) as client:
            client.call("PING")
        node.logged(reason)
    with Resp(node.host, TLS_PORT) as plain, pytest.raises((OSError, hiredis.ProtocolError)):
        plain.call("PING")
    node.logged("it sent plain text to a port that needs TLS")
    assert 'refused_connections_total{reason="expired"} 1.0' in https(node, ca, "/metrics")[1]


def test_callers_are_told_the_port_that_they_can_use(node, ca):
    with client_of(node, ca) as client:
        assert client.call("CLUSTER", "SLOTS")[0][2][1] == TLS_PORT
        assert b":%d@" % TLS_PORT in client.call("CLUSTER", "NODES")
    assert node.call("CLUSTER", "SLOTS")[0][2][1] == CLIENT_PORT
    assert f'"secure_port":{TLS_PORT}' in https(node, ca, "/cluster_describe")[1].replace(" ", "")
    done = node.command("repair", "--stop", "--conf", str(node.conf_path))
    assert done.returncode == 0, done.stderr


def test_seeds_can_be_asked_by_https(node, ca, tmp_path):
    def fetch(authority):
        environ = {"DYNOMITE_FLORIDA_IP": node.host, "DYNOMITE_FLORIDA_PORT": str(STATS_PORT)}
        return asyncio.run(FloridaSource(environ, lambda: TlsFiles(ca=authority.file.read_bytes())).fetch())

    assert node.host in repr(fetch(ca))
    with pytest.raises(SeedError, match="certificate verify failed"):
        fetch(Authority(tmp_path))


def test_the_secured_node_of_the_manual_runs(nodes, tmp_path):
    node, ca = nodes.make(listen=None), Authority(tmp_path)
    ca.issue("node", node.host)
    (tmp_path / "cluster.key").write_text(node.command("secret").stdout)
    (tmp_path / "password").write_text("hunter2\n")
    text = (REPO / "docs/security.md").read_text().partition("```yaml\n")[2].partition("```")[0]
    node.conf |= yaml.safe_load(text.replace("/etc/dynomite-mp", str(tmp_path)).replace("10.0.1.1", node.host))
    node.start(wait=False)
    node.logged("serving clients", 20)
    with client_of(node, ca) as client:
        assert str(client.call("PING")).startswith("NOAUTH") and client.call("AUTH", "hunter2") == b"OK"
    wait_for(lambda: node.status()["certificates"], what="the certificate in the status")
    shown = node.command("status", "--conf", str(node.conf_path)).stdout
    assert "peer_tls require, 0 plain links" in shown and "tls_cert_file expires" in shown


def test_certificates_reload_and_connections_stay(node, ca):
    def expiry():
        line = 'tls_certificate_expiry_timestamp_seconds{setting="tls_cert_file"}'
        return float(https(node, ca, "/metrics")[1].partition(line)[2].split()[0])

    with client_of(node, ca) as client:
        serial, first_expiry = client.sock.getpeercert()["serialNumber"], expiry()
        issue(node, ca, seconds=-60)
        reload(node)
        wait_for(lambda: any("expired on" in line for line in node.status()["problems"]), what="the refusal")
        assert https(node, ca, "/ping")[0] == serial
        issue(node, ca, seconds=90 * 86400)
        reload(node)
        wait_for(lambda: expiry() > first_expiry and not node.status()["problems"], what="the new expiry")
        with client_of(node, ca) as later:
            assert serial != later.sock.getpeercert()["serialNumber"] == https(node, ca, "/ping")[0]
        assert client.call("PING") == b"PONG"


def test_refused_files_lock_out_neither_clients_nor_commands(nodes, tmp_path):
    node, ca, clients = nodes.make(stats_tls=True), Authority(tmp_path), Authority(tmp_path, "clients")
    (both := tmp_path / "both.crt").write_bytes(ca.file.read_bytes() + clients.file.read_bytes())
    node.conf |= ca.settings("node", node.host) | {"tls_listen": f"{node.host}:{TLS_PORT}"}
    node.conf |= {"tls_ca_file": str(both), "tls_client_auth": "required"}
    node.start()
    conf = "--conf", str(node.conf_path)
    slab, sock = Slab.open(status.find(load(conf[1]))), socket.create_connection((node.host, TLS_PORT), 20)
    with ca.client_context(clients.issue("app")).wrap_socket(sock, server_hostname=node.host):
        wait_for(lambda: read_cluster(slab).client_issuers, 30, "the client's CA")
        both.write_bytes(ca.file.read_bytes())
        assert "the CA of any connected client" in node.command("reload", *conf).stderr
    ca.issue("node", node.host, seconds=-60)
    wait_for(lambda: "the certificate expired" in node.command("health", *conf).stdout, 60, "the warning")
    assert node.command("backup", "create", str(tmp_path / "backups"), *conf, timeout_s=60).returncode == 0


def test_a_renewal_that_locks_clients_out_is_refused_or_reported(nodes, tmp_path):
    node, ca, other = nodes.make(), Authority(tmp_path), Authority(tmp_path, "other")
    node.conf |= ca.settings("node", node.host, "shop.example") | {"tls_listen": f"{node.host}:{TLS_PORT}"}
    (tmp_path / "both.crt").write_bytes(ca.file.read_bytes() + other.file.read_bytes())
    node.conf["tls_ca_file"] = str(tmp_path / "both.crt")
    node.start()

    def connect(trusted):
        sock = socket.create_connection((node.host, TLS_PORT), 20)
        return trusted.client_context().wrap_socket(sock, server_hostname="shop.example")

    def has_problem(text):
        return any(text in line for line in node.status()["problems"])

    def is_reported():
        with contextlib.suppress(ssl.SSLCertVerificationError):
            connect(ca).close()
        health = node.command("health", "--conf", str(node.conf_path)).stdout
        return "DEGRADED" in health and "no client has connected with the new TLS settings" in health

    other.issue("node", node.host, "shop.example")
    reload(node)
    wait_for(is_reported, 60, what="the warning")
    with connect(other):
        wait_for(lambda: not has_problem("no client has connected"), what="the end of the warning")
        other.issue("node", node.host)
        reload(node)
        wait_for(lambda: has_problem("does not name shop.example"), what="the refusal")
        connect(other).close()


def test_the_password_of_the_datastore_is_never_shown(node):
    with node.connect() as client:
        assert client.call("CONFIG", "GET", "requirepass") == [b"requirepass", b""]
        replies = many(client, [("HELLO", 3), ("CONFIG", "GET", "*"), ("MULTI",), ("CONFIG", "GET", "req*"), ("EXEC",)])
    assert replies[1][b"databases"] == b"16" and replies[-1] == [{b"requirepass": b""}]
    assert STORE_PASSWORD not in str(replies) + node.log()


def test_a_request_over_the_hard_limit_is_refused_before_it_has_come(node, ca):
    with client_of(node, ca) as client:
        client.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$150000000\r\n")
        assert "client_hard_limit_bytes" in str(client.reply()) and client.at_eof()
    node.logged("a request of at least 150000")
    with node.connect(30) as client:  # of many arguments, none of which is too large
        client.send("MSET", *[b"k", bytes(1 << 20)] * 17)
        assert "client_hard_limit_bytes" in str(client.reply())
    with node.connect(30) as client:
        assert client.call("MSET", b"{t}a", bytes(12 << 20), b"{t}b", b"1") == b"OK"


@pytest.mark.skipif(not shutil.which("memcached"), reason="needs memcached")
def test_memcached_with_tls_on_both_sides(nodes, ca):
    node = nodes.make(data_store="memcache", datastore_tls=True, listen=None)
    cert_file, key_file = ca.issue("memcached", node.host)
    tls = f"ssl_chain_cert={cert_file},ssl_key={key_file}"
    with BareMemcached(node.host, "-Z", "-o", tls) as store:
        node.conf |= issue(node, ca) | {"tls_listen": f"{node.host}:{CLIENT_PORT}", "servers": [store.server]}
        node.start()
        client = pymemcache.Client((node.host, CLIENT_PORT), tls_context=ca.client_context(), default_noreply=False)
        assert client.set("k", b"v" * 500_000) and client.get_many(["k", "none"]) == {"k": b"v" * 500_000}
        assert client.flush_all() and client.get("k") is None
        client.close()
    assert "audit: flush_all" in node.log()


@pytest.mark.skipif(not shutil.which("memcached"), reason="needs memcached")
def test_the_python_clients_for_memcached_find_the_tls_ports(nodes, ca):
    cluster = Cluster(nodes.cluster({"dc": {"r1": 2}}, data_store="memcache", stats_tls=True))
    for node in cluster.nodes:
        secure(node, ca)
    cluster.start()
    url, context = f"dynos://{cluster.nodes[0].host}:{TLS_PORT}", ca.client_context()
    admin = {"admin_port": STATS_PORT, "admin_ssl_context": context}
    items = {cluster.key_of(node): node.host.encode() for node in cluster.nodes}

    async def read():
        async with for_asyncio.DynoMemcache.from_url(url, conn_args={"ssl": context}, **admin) as client:
            return await client.multi_get(*items)

    with DynoMemcache.from_url(url, tls_context=context, **admin) as client:
        assert client.set_many(items) == []
    assert asyncio.run(read()) == tuple(items.values())
    assert not sum(counters_of(node)["forwarded_requests"] for node in cluster.nodes)
    with pytest.raises(ValueError, match="pass tls_context"):
        DynoMemcache.from_url(url)
