"""Where hosts and settings come from. `dyno_N` in a name is that defect of Netflix' Java client."""

import datetime
import ssl
import subprocess
import sys
import tomllib
from dataclasses import fields
from pathlib import Path

import pytest
import redis
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dynomite_mp.client import DynoConfig, DynoRedis, Host, State
from dynomite_mp.client.config import options_of_url
from dynomite_mp.client.hosts import described
from dynomite_mp.client.redis_versions import retries_of
from dynomite_mp.client.suppliers import ConsulHosts, DnsHosts, EurekaHosts, FileHosts, StaticHosts
from tests.unit.client.played_nodes import CLOSE, pages

ROOT = Path(__file__).parents[3]
UNKNOWN = b"-ERR unknown command\r\n"


def without_topology(played, reply=UNKNOWN):
    for node in played.nodes:
        node.instead = lambda words: reply if words[0] == b"DYNO" else None


def of_the_manager(nodes, **more):
    place = {"hostname": "h", "ip": "127.0.0.1", "rack": "not this"}
    return [
        {"token": str(node.token), "port": str(node.port), "zone": node.rack, "dc": node.datacenter, **place, **more}
        for node in nodes
    ]


def test_dyno_7_and_8_new_racks_tokens_and_ports_are_followed(played, connect):
    client = connect()
    client.get("k")
    own, *_ = played.owners("k")
    (other,) = set(played.rack("a")) - {own}
    own.token, other.token = other.token, own.token
    other.stop()
    other.port = 0
    other.start()
    played.add_rack("here", "d", [7])
    client.refresh()
    played.asked()
    client.get("k")
    assert played.asked() == [other]
    assert client.topology()["here"]["d"] == {7: (played.nodes[-1].address, State.ACTIVE)}
    played.nodes.remove(other)
    other.stop()
    client.refresh()
    client.get("k")
    assert played.asked() == [own] and other.address not in client.stats()["hosts"]


@pytest.mark.parametrize("reply", [UNKNOWN, CLOSE], ids=["refused", "closed"])
@pytest.mark.parametrize("port", ["admin_port", "manager_port"])
def test_by_http_where_the_client_port_does_not_tell(played, connect, port, reply):
    without_topology(played, reply)
    documents = {
        "/cluster_describe": played.document(),
        "/REST/v1/admin/cluster_describe": of_the_manager(played.nodes),
    }
    with pages(documents) as number:
        assert [host.port for host in connect(**{port: number}).owners("k")][:1] == [played.owners("k")[0].port]


def test_a_c_node_has_the_port_at_which_it_was_asked():
    servers = '[{"host": "h1", "port": 8101, "token": 1}, {"host": "h2", "port": 8101, "token": 2}]'
    found = described(f'{{"dcs": [{{"name": "d", "racks": [{{"name": "r", "servers": {servers}}}]}}]}}', Host("h", 9))
    assert (found.hosts[1], found.scans_each_node) == (Host("h2", 9, "r", "d", (2,)), True)
    for wrong in ("[]", "{}", "1", '{"dcs": []}', "<html>"):
        with pytest.raises(ValueError):
            described(wrong, Host("h"))


def test_where_nobody_tells_the_seeds_are_used(played, connect):
    without_topology(played)
    client = connect(rack="")
    assert client.set("k", 1) and played.asked() == played.nodes[:1]
    played.nodes[0].stop()
    assert client.get("k") == b"1"


def test_dyno_13_a_supplier_says_who_is_up(played, connect, tmp_path):
    own, path = played.owners("k")[0], tmp_path / "hosts"
    others = "".join(f"localhost:{node.port}  # a remark\r\n" for node in played.nodes if node is not own)
    client = connect("dyno://127.0.0.1:1", supplier=FileHosts(path))
    for line, is_used in ((own.address, True), (f"{own.address} down", False), (own.address, True), ("", False)):
        path.write_text(f"\ufeff{others}{line}\n\n127.0.0.1:2 down\n", encoding="utf-8")
        client.refresh()
        client.get("k")
        assert (played.asked() == [own]) is is_used
    path.unlink()
    client.refresh()
    assert client.stats()["pool"]["HostUpCount"] == 5


def test_straight_to_the_datastores(played, connect):
    stores = played.rack("b")
    hosts = [Host("127.0.0.1", at, "a", "d", (one.token,), datastore_port=one.port) for at, one in enumerate(stores)]
    client = connect("dyno+direct://127.0.0.1:1", supplier=StaticHosts(hosts))
    client.mset({f"k{number}": 1 for number in range(20)})
    assert (client.dbsize(), client.flushdb()) == (20, True)
    assert [node.heard[-1] for node in stores] == [[b"FLUSHDB"]] * 2 and played.asked() == stores


def test_suppliers(tmp_path):
    checks = [[{"Status": "passing"}], [{"Status": "warning"}, {"Status": "critical"}]]
    consul = [{"Node": {"Address": "n"}, "Service": {"Address": "", "Port": 7}, "Checks": own} for own in checks]
    eureka = {"application": {"instance": {"ipAddr": "e", "status": "OUT_OF_SERVICE"}}}
    with pages({"/v1/health/service/dyno": consul, "/v2/apps/DYNO": eureka}) as port:
        assert ConsulHosts(f"http://127.0.0.1:{port}", "dyno")() == [Host("n", 7), Host("n", 7, is_up=False)]
        assert EurekaHosts(f"http://127.0.0.1:{port}/v2/", "dyno")() == [Host("e", is_up=False)]
    assert Host("127.0.0.1", 5) in DnsHosts("localhost", 5)()
    (tmp_path / "hosts").write_text("[::1]:7 r d 1,2\nh r\n")
    with pytest.raises(ValueError, match="line 2"):
        FileHosts(tmp_path / "hosts")()
    (tmp_path / "hosts").write_text("[::1]:7 r d 1,2\n")
    assert FileHosts(tmp_path / "hosts")() == [Host("::1", 7, "r", "d", (1, 2))]


@pytest.mark.parametrize("password", ["right", "wrong", None])
def test_a_password(played, connect, password):
    played.password = b"right"
    client = connect(password=password)
    if password == "right":
        assert client.set("k", 1)
    else:
        with pytest.raises(redis.AuthenticationError):
            client.get("k")
        assert sum(node.accepted for node in played.nodes) == 1


def test_dyno_18_tls_goes_to_the_secure_port(played, connect, tmp_path):
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=node")
    times = datetime.datetime(2020, 1, 1), datetime.datetime(2090, 1, 1)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, *times).sign(key, hashes.SHA256())
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    (path := tmp_path / "node.pem").write_bytes(
        made.public_bytes(pem) + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    for node in played.rack("b"):
        node.tls = context
    without_topology(played)
    pairs = zip(played.rack("a"), played.rack("b"), strict=True)
    document = [item for node, secure in pairs for item in of_the_manager([node], secure_port=str(secure.port))]
    with pages({"/REST/v1/admin/cluster_describe": document}) as port:
        checks = {"ssl_ca_certs": str(path), "ssl_check_hostname": False}
        assert connect(f"dynos://{played.nodes[2].address}", manager_port=port, **checks).set("k", 1)
    assert played.asked() == played.owners("k")[1:2]


def test_the_ways_to_write_settings():
    found = options_of_url("dyno://u:p%40@h1,[::1]:7/2?rack=r1&dc=dc1&max_failovers=1&token_aware=no&protocol=2")
    own = {"rack": "r1", "datacenter": "dc1", "max_failovers": 1, "token_aware": False, "seeds": ["h1:8102", "[::1]:7"]}
    assert int(found.pop("protocol")) == 2  # redis-py 5 leaves it a string
    assert found == {"username": "u", "password": "p@", "db": 2, **own}
    assert options_of_url("redis://h")["seeds"] == ["h:6379"]
    config = DynoConfig.from_env({"EC2_AVAILABILITY_ZONE": "z", "DYNO_SEEDS": "a,b:1", "DYNO_REFRESH_S": "2"})
    assert (config.rack, config.seeds, config.refresh_s) == ("z", ("a", "b:1"), 2.0)
    given = {"connection.maxConnsPerHost": 7, "connection.socketTimeout": "250", "retryPolicy": "RetryNTimes:2:true"}
    given |= {"compressionStrategy": "THRESHOLD", "config.lock.votingSize": 3}
    config = DynoConfig.from_properties({f"dyno.shop.{key}": value for key, value in given.items()}, "shop")
    assert (config.max_connections, config.socket_timeout, retries_of(config.retry)) == (7, 0.25, 2)
    made = DynoRedis("h", 9, 3, config=config, max_connections=8).connection_pool
    assert (made.config.seeds, made.config.max_connections, made.config.socket_timeout) == (("h:9",), 8, 0.25)
    assert (made.connection_kwargs["db"], len(made.config.interceptors)) == (3, 1)


@pytest.mark.parametrize("query", ["retry_writes=yes", "max_connections=0", "refresh_s=soon", "hash_tag={"])
def test_a_wrong_setting_is_named(query):
    with pytest.raises(ValueError, match=query.partition("=")[0]):
        DynoRedis.from_url(f"dyno://h?{query}")


def test_clients_of_one_pool_of_redis_py_share_the_cluster(played):
    pool = redis.ConnectionPool(host="127.0.0.1", port=played.nodes[0].port, decode_responses=True)
    first, second = DynoRedis(connection_pool=pool), DynoRedis(connection_pool=pool)
    assert first.set("k", "v") and second.get("k") == "v"
    assert first.connection_pool is second.connection_pool
    first.connection_pool.disconnect()


def test_every_setting_is_in_the_manual():
    text = (ROOT / "docs" / "client" / "settings.md").read_text()
    assert not [one.name for one in fields(DynoConfig) if f"`{one.name}`" not in text]


def test_it_loads_nothing_of_a_node_and_its_own_package_has_the_rest():
    code = "import sys, dynomite_mp.client.asyncio, dynomite_mp.client.exporters; print(*sys.modules)"
    loaded = set(
        subprocess.run([sys.executable, "-c", code], capture_output=True, check=True, text=True).stdout.split()
    )
    assert not loaded & {"uvloop", "posix_ipc", "msgpack", "yaml", "pymemcache", "aiomcache", "dynomite_mp.workers"}
    listed = tomllib.loads((ROOT / "packaging" / "client" / "pyproject.toml").read_text())["tool"]["setuptools"]
    own = {name for name in loaded if name.startswith("dynomite_mp.") and not name.startswith("dynomite_mp.client")}
    assert own - {"dynomite_mp.protocol.redis"} == {name.removesuffix(".__init__") for name in listed["py-modules"]}
