"""What a healthy cluster tells Sentinel clients. Each test has a client address of its own."""

import socket

import pytest
import redis
from redis.sentinel import Sentinel

from tests.kit.certificates import Authority
from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.sentinel import SENTINEL_PORT, SERVICE, ask, fields, named_master, open_sentinel_ports, passes
from tests.kit.tls import TLS_PORT

PASSWORD = "for-data"


def prepare(nodes):
    open_sentinel_ports(nodes)
    nodes[1].conf["io_workers"] = 2


@pytest.fixture(scope="module")
def cluster():
    conf = {"requirepass": PASSWORD, "sentinel_masters": [SERVICE, "jobs"], "peer_silence_ms": 5000}
    conf |= {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
    with running_cluster(LAYOUTS["1x3"], prepare=prepare, replication="log", **conf) as made:
        leader = made.leader_of(b"k")
        wait_for(lambda: all(named_master(node) == leader.host for node in made.nodes), 30, "one master")
        wait_for(lambda: all(len(ask(node, "SENTINEL", "SLAVES", SERVICE)) == 2 for node in made.nodes), 30, "replicas")
        yield made
        assert not [node.tail(40) for node in made.nodes if "Traceback" in node.log()]


def at_client_port(node, source, *words):
    with Resp(node.host, CLIENT_PORT, 30, source) as client:
        assert client.call("AUTH", PASSWORD) == b"OK"
        return client.call(*words)


def replication_of(node, source):
    lines = at_client_port(node, source, "INFO", "replication").decode().splitlines()[1:]
    return dict(line.split(":", 1) for line in lines if line)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(("port", "login"), [(SENTINEL_PORT, {}), (CLIENT_PORT, {"password": PASSWORD})])
def test_redis_py_finds_the_leader_and_the_followers(cluster, protocol, port, login):
    leader = cluster.leader_of(b"k")
    for node in cluster.nodes:
        sentinel = Sentinel([(node.host, port)], sentinel_kwargs={"protocol": protocol, **login}, password=PASSWORD)
        assert sentinel.discover_master("jobs") == (leader.host, CLIENT_PORT)
        followers = {(one.host, CLIENT_PORT) for one in cluster.nodes if one is not leader}
        assert set(sentinel.discover_slaves(SERVICE)) == followers
        with sentinel.master_for(SERVICE) as master, sentinel.slave_for(SERVICE) as replica:
            assert master.set("k", node.host) and replica.get("k") == node.host.encode()
        sentinel.sentinels[0].close()


def test_the_other_sentinels_are_listed_with_the_port_that_was_asked(cluster):
    first, *others = cluster.nodes
    by_port = {
        SENTINEL_PORT: ask(first, "SENTINEL", "SENTINELS", SERVICE),
        CLIENT_PORT: at_client_port(first, "", "SENTINEL", "SENTINELS", SERVICE),
    }
    for port, listed in by_port.items():
        found = {(one["ip"], one["port"], one["flags"], one["runid"]) for one in map(fields, listed)}
        assert found == {(one.host, str(port), "sentinel", ask(one, "SENTINEL", "MYID").decode()) for one in others}


def test_only_a_host_that_has_asked_for_replicas_sees_any(cluster, block):
    leader, plain, reader = cluster.leader_of(b"k"), block.take(), block.take()
    follower = next(node for node in cluster.nodes if node is not leader)
    ask(leader, "SENTINEL", "REPLICAS", SERVICE, source=reader)
    wait_for(lambda: at_client_port(follower, reader, "ROLE")[0] == b"slave", 30, "the follower to know the host")
    assert at_client_port(follower, reader, "ROLE")[1:4] == [leader.host.encode(), CLIENT_PORT, b"connected"]
    assert replication_of(follower, reader).items() >= {"role": "slave", "master_host": leader.host}.items()
    assert at_client_port(leader, reader, "ROLE")[0] == at_client_port(follower, plain, "ROLE")[0] == b"master"
    assert replication_of(follower, plain)["role"] == replication_of(leader, reader)["role"] == "master"


def test_info_shows_the_replicas_and_their_offsets(cluster, block):
    leader, source = cluster.leader_of(b"k"), block.take()
    before = int(replication_of(leader, source)["master_repl_offset"])
    at_client_port(leader, source, "INCR", "counter")

    def has_caught_up():
        info = replication_of(leader, source)
        ends = f"port={CLIENT_PORT},state=online,offset={info['master_repl_offset']},lag=0"
        expected = {f"ip={node.host},{ends}" for node in cluster.nodes if node is not leader}
        return {info["slave0"], info["slave1"]} == expected and int(info["master_repl_offset"]) > before

    wait_for(has_caught_up, 30)
    for node in cluster.nodes:
        info = replication_of(node, source)
        assert info["connected_slaves"] == "2" and f"leader_ip={leader.host}," in info["shard0"]


def test_the_sentinel_port_gives_nothing_else(cluster):
    node = cluster.nodes[0]
    with Resp(node.host, SENTINEL_PORT, 30) as client, Resp(node.host, SENTINEL_PORT, 30) as listener:
        assert listener.call("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]
        assert at_client_port(node, "", "PUBLISH", "news", "private") == 0
        assert listener.call("PING") == [b"pong", b""]
        assert "256 subscriptions" in str(listener.call("SUBSCRIBE", "x" * 300))
        assert client.call("AUTH", PASSWORD) == b"OK"
        for words in ("GET k", "RESET", "MULTI", "MONITOR", "CLIENT LIST", "PUBLISH a b", "DYNO TOPOLOGY", "SELECT 1"):
            assert "this is the Sentinel port" in str(client.call(*words.split()))
        assert client.call("ROLE") == [b"sentinel", [b"mymaster", b"jobs"]]
        assert b"name=jobs,status=ok," in client.call("INFO") and b"# Server" not in client.call("INFO", "sentinel")
        assert client.call("SENTINEL", "CKQUORUM", SERVICE).startswith(b"OK 3 usable")
        assert client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other") is None
        assert "No such master" in str(client.call("SENTINEL", "MASTER", "other"))
        assert "wrong number" in str(client.call("SENTINEL", "MASTER"))
        assert "elect their own leaders" in str(client.call("SENTINEL", "FAILOVER", SERVICE))
    assert "NOAUTH" in str(ask(node, "SENTINEL", "MASTERS", port=CLIENT_PORT))


def test_tls_with_a_separate_password(nodes, tmp_path):
    ca, node = Authority(tmp_path), nodes.make(requirepass=PASSWORD, sentinel_password="for-sentinel", listen=None)
    node.conf |= ca.settings("node", node.host) | {"tls_listen": f"{node.host}:{TLS_PORT}"}
    open_sentinel_ports([node])
    node.start(wait=False)
    wait_for(lambda: node.states() == {"running"} and passes(node, "ready"), 60, "the node to serve")
    tls = {"ssl": True, "ssl_ca_certs": str(ca.file)}
    for wrong in (None, PASSWORD):
        client = redis.Redis(node.host, SENTINEL_PORT, password=wrong, retry=None, **tls)
        with client, pytest.raises(redis.AuthenticationError):
            client.sentinel_masters()
    sentinel = Sentinel([(node.host, SENTINEL_PORT)], sentinel_kwargs={"password": "for-sentinel", **tls})
    assert sentinel.discover_master(SERVICE) == (node.host, TLS_PORT)
    with sentinel.sentinels[0], sentinel.master_for(SERVICE, password=PASSWORD, **tls) as master:
        assert master.set("k", "v")


def test_a_tls_port_beside_the_plain_one_is_named_as_advertised(nodes, tmp_path):
    ca, node = Authority(tmp_path), nodes.make(client_advertise="node.example:7000", tls_advertise_port=7100)
    node.conf |= ca.settings("node", node.host) | {"tls_listen": f"{node.host}:{TLS_PORT}"}
    node.start()
    with redis.Redis(node.host, TLS_PORT, ssl=True, ssl_ca_certs=str(ca.file)) as client:
        wait_for(lambda: named_master_at_client_port(node) == [b"node.example", b"7000"], 30, "the plain port")
        assert client.sentinel_master(SERVICE)["port"] == 7100


def named_master_at_client_port(node):
    return node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)


def test_each_node_is_named_as_it_advertises_itself():
    def prepare_names(nodes):
        open_sentinel_ports(nodes)
        for number, node in enumerate(nodes):
            node.conf["client_advertise"] = f"node{number}.example:{7000 + number}"
            node.conf["sentinel_advertise"] = f"sentinel{number}.example:{27000 + number}"

    with running_cluster({"dc1": {"r1": "oo"}}, prepare=prepare_names) as cluster:

        def named(node):
            master = fields(ask(node, "SENTINEL", "MASTER", SERVICE))
            replicas = map(fields, ask(node, "SENTINEL", "REPLICAS", SERVICE))
            return {(one["ip"], one["port"]) for one in (master, *replicas)}

        expected = {("node0.example", "7000"), ("node1.example", "7001")}
        wait_for(lambda: all(named(node) == expected for node in cluster.nodes), 30, "both addresses at both nodes")
        others = [fields(one) for node in cluster.nodes for one in ask(node, "SENTINEL", "SENTINELS", SERVICE)]
        addresses = [(one["ip"], one["port"]) for one in others]
        assert addresses == [("sentinel1.example", "27001"), ("sentinel0.example", "27000")]
        sources = [socket.inet_ntoa(socket.inet_aton(cluster.nodes[0].host)[:3] + bytes([n])) for n in range(100, 140)]
        chosen = [[named_master(node, source) for source in sources] for node in cluster.nodes]
        assert chosen[0] == chosen[1] and set(chosen[0]) == {"node0.example", "node1.example"}
