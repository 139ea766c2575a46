"""Who is admitted at the peer port, and switching a cluster to TLS while it serves."""

import contextlib
import ssl

from click.testing import CliRunner

from dynomite_mp.cli import commands
from dynomite_mp.protocol.dnode.frames import encode_frame
from dynomite_mp.protocol.dnode.header import DNODE_ENCRYPTED, DNODE_REQ
from dynomite_mp.protocol.redis.requests import request
from tests.kit.admin_port import get
from tests.kit.certificates import PEER_NAME, Authority
from tests.kit.cluster import Cluster, counters_of
from tests.kit.nodes import PEER_PORT, Resp, conf_text, wait_for
from tests.kit.tls import TlsStore, client_of, is_settled, issue, load_on, reload, secure, switch_over

OLD_KEY, NEW_KEY = "o" * 32, "n" * 32


def reports(node, text):
    node.logged(text, 20)
    wait_for(lambda: any(text in line for line in node.status()["problems"]), 20, f"{text!r} in the status of {node}")


def ask_as_peer(client):
    """Send a FLUSHALL as Netflix Dynomite would. Return all that comes back."""
    reply = b""
    with client, contextlib.suppress(ssl.SSLError, ConnectionError):
        client.send_raw(encode_frame(1, DNODE_REQ, request("FLUSHALL")))
        while data := client.sock.recv(4096):
            reply += data
    return reply


def test_a_node_of_another_cluster_is_refused_and_both_sides_say_so(nodes):
    production, staging = nodes.cluster({"dc": {"r1": 1, "r2": 1}}, enable_gossip=True)
    production.conf |= {"dyn_seeds": [], "cluster_key": OLD_KEY}
    staging.conf["cluster_key"] = NEW_KEY
    staging.start(wait=False)
    assert production.start().call("SET", "k", "v") == b"OK"
    for node in (production, staging):
        reports(node, "cluster_key differs")
    reports(production, f"refused gossip from {staging.host}")
    assert staging.call("GET", "k") != b"v"
    staging.call("FLUSHALL")
    reload(production, cluster_name="production")
    reload(staging, cluster_key=OLD_KEY)
    for node in (production, staging):
        reports(node, "cluster_name differs: none and 'production'")
    assert b"-REFUSED one node does not say its cluster_name" in ask_as_peer(Resp(production.host, PEER_PORT))
    assert production.call("GET", "k") == b"v" and not production.status()["peers"]
    assert counters_of(production)["dnode_client_requests"] == 0


def test_only_a_certificate_of_a_node_opens_the_peer_port(nodes, tmp_path):
    ca, other_ca = Authority(tmp_path), Authority(tmp_path, "other")
    node, stranger = nodes.cluster({"dc": {"r1": 1, "r2": 1}})
    secure(node, ca)
    secure(stranger, other_ca)
    node.conf["dyn_seeds"] = []
    stranger.start(wait=False)
    assert node.start().call("SET", "k", "v") == b"OK"
    reports(stranger, "its certificate is not from a trusted CA")
    reports(node, "it does not trust the CA of this node")
    reload(stranger, **ca.settings("stranger", stranger.host, "other.example"), peer_tls_name="other.example")
    reports(stranger, "its certificate has the wrong name")
    for pair, reason in (
        (ca.issue("client", "client.example"), "the certificate does not carry peer_tls_name"),
        (ca.issue("expired", PEER_NAME, seconds=-60), "its certificate has expired"),
        (other_ca.issue("foreign", PEER_NAME), "its certificate is not from a trusted CA"),
        (None, "it presented no certificate"),
    ):
        assert b"+OK" not in ask_as_peer(client_of(node, ca, pair, PEER_PORT))
        node.logged(reason)
    assert b"-REFUSED plain text" in ask_as_peer(Resp(node.host, PEER_PORT))
    assert node.call("GET", "k") == b"v"
    reload(node, peer_tls="off")
    reports(node, "it uses TLS, but peer_tls is off here")
    reports(stranger, "it ended the TLS handshake; is peer_tls off there?")
    reload(node, peer_tls="require")
    reload(stranger, **issue(stranger, ca), peer_tls_name=PEER_NAME)
    stranger.logged("is connected (dynomite-mp, TLS)")


def test_links_are_replaced_for_a_new_ca_and_not_for_a_renewed_certificate(nodes, tmp_path):
    ca, next_ca = Authority(tmp_path), Authority(tmp_path, "next")
    (tmp_path / "both.crt").write_bytes(ca.file.read_bytes() + next_ca.file.read_bytes())
    cluster = Cluster(nodes.cluster({"dc": {"r1": 2}}, datastore_persistence="none"))
    for node in cluster.nodes:
        secure(node, ca)
        node.conf["tls_ca_file"] = tmp_path / "both.crt"
    cluster.start()
    node = cluster.nodes[0]

    def handshakes_after(authority, days):
        issue(node, authority, seconds=days * 86400)
        expiry = wait_for(lambda: node.status()["certificates"], what="the certificates")
        reload(node)
        wait_for(lambda: node.status()["certificates"] != expiry and is_settled(node, "require"), 30, "the reload")
        return counters_of(node)["tls_handshakes"]

    before = handshakes_after(ca, 40)  # by now all links are up
    assert handshakes_after(ca, 50) == before < handshakes_after(next_ca, 60)


def test_plain_text_is_refused_where_dynomites_encryption_is_configured(nodes, tmp_path):
    from cryptography.hazmat.primitives import serialization as forms
    from cryptography.hazmat.primitives.asymmetric import rsa

    key = rsa.generate_private_key(65537, 1024)
    pem = key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.TraditionalOpenSSL, forms.NoEncryption())
    (tmp_path / "key.pem").write_bytes(pem)
    node = nodes.start(secure_server_option="all", pem_key_file=tmp_path / "key.pem")
    assert b"-REFUSED plain text, but one node has secure_server_option" in ask_as_peer(Resp(node.host, PEER_PORT))
    with Resp(node.host, PEER_PORT) as client:  # a large frame that is only marked as encrypted admits nobody
        client.send_raw(encode_frame(1, DNODE_REQ, bytes(200_000), flags=DNODE_ENCRYPTED))
        assert b"-REFUSED plain text" in ask_as_peer(client)


def test_a_cluster_switches_to_tls_and_rotates_its_key_without_losing_a_link(nodes):
    cluster = Cluster(nodes.cluster({"dc": {"r1": 2}}, enable_gossip=True, datastore_persistence="none"))
    cluster.start()
    with load_on(cluster.nodes, clients=4, rate_per_s=400, timeout_s=30) as load:
        assert list(switch_over(cluster.nodes, OLD_KEY, NEW_KEY))[-1] == "new key"
    assert load.result.acknowledged and not (load.result.errors or load.result.wrong or load.verify())
    for node in cluster.nodes:
        counts = counters_of(node)
        assert counts["tls_handshakes"] and not counts["peer_eof"] + counts["peer_err"]
    first, second = cluster.nodes
    assert get(first, f"/peer/down/{second.host}")[0] == 200
    wait_for(lambda: not first.status()["peers"][0]["connected"], 20, "the end of its own links")
    reload(first, cluster_key="x" * 32)  # a node that has only a removed key loses its open links
    reports(second, "cluster_key differs")
    wait_for(lambda: not second.status()["peers"][0]["connected"], 20, "the end of the old links")


def refusal_of_reload(node, **conf):
    """Reload with these settings, expect a refusal, and put the old file back."""
    node.conf_path.write_text(conf_text(node.conf | conf))
    result = CliRunner().invoke(commands, ["reload", "--conf", str(node.conf_path)], catch_exceptions=False)
    node.write_conf()
    assert result.exit_code == 3, result.stdout
    return result.stderr


def test_a_reload_that_would_end_a_link_is_refused(nodes, tmp_path):
    ca, other = Authority(tmp_path), Authority(tmp_path, "other")
    cluster = Cluster(nodes.cluster({"dc": {"r1": 2}}, cluster_name="shop", datastore_persistence="none"))
    node, peer = cluster.nodes
    for one in cluster.nodes:
        secure(one, ca)
    with TlsStore(node, ca):
        node.conf["datastore_persistence"] = None
        cluster.start()
        wait_for(lambda: node.status()["peers"] and node.status()["peers"][0]["connected"], 20, "the link")
        foreign = {f"peer_{key}": path for key, path in other.settings("foreign", PEER_NAME).items()}
        for conf, reason in (
            ({"cluster_name": "shpo"}, "cluster_name differs: 'shpo' and 'shop'"),
            ({"cluster_key": ["new", "for gossip"]}, "cluster_key differs"),
            ({"peer_tls": "accept"}, "one node has peer_tls: require"),
            (foreign, "its certificate is not from a trusted CA"),
            (other.settings("store", node.host, PEER_NAME), "TLS to the datastore"),
            (ca.settings("peer", peer.host, PEER_NAME), f"does not name {node.host}"),
        ):
            assert reason in refusal_of_reload(node, **conf)
        assert node.call("SET", cluster.key_of(peer), 1) == peer.call("SET", cluster.key_of(node), 1) == b"OK"
        assert not counters_of(node)["peer_eof"]


def test_tls_is_not_required_while_a_node_connects_in_plain_text(nodes):
    cluster = Cluster(nodes.cluster({"dc": {"r1": 2}}, peer_tls="accept", cluster_key=OLD_KEY))
    cluster.start()
    node = cluster.nodes[0]
    wait_for(lambda: node.status()["plain_links"], 20, "the links")
    assert "still in plain text" in refusal_of_reload(node, peer_tls="require")
