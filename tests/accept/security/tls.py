"""A cluster of 3 racks x 2 nodes with TLS: `make accept TOPIC=tls ARGS="clients switch rotate storm mysql upgrade"`.

    clients   redis-cli, redis-py, ioredis and pymemcache, with TLS on all links
    switch    under load from plain text to `require`, then to a new cluster key, and back to plain text
    rotate    two datacenters with two io workers a node, under load from certificate files to another CA
    storm     2,000 TLS clients connect at once
    mysql     one node on a MariaDB that takes only TLS
    upgrade   node by node from the built checkout in DYNOMITE_MP_OTHER_TREE, with a cluster_key

Faults with certificate reloads are `make accept TOPIC=chaos ARGS="--tls --layout 3x2"`.
"""

import asyncio
import contextlib
import os
import re
import resource
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path

import pymemcache
import pymysql
import redis

from tests.kit import tls
from tests.kit.certificates import Authority
from tests.kit.cluster import LAYOUTS, counters_of, running_cluster
from tests.kit.load.disk_store import MariaDB
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.nodes import REPO, AddressBlock, Nodes, wait_for
from tests.kit.one_node import Findings

TOPIC = "tls"
TITLE = "usual clients, a switch-over under load and a storm of handshakes"
SHORT = "switch rotate"
ALONE = True  # it counts every lost link, also that of a node without CPU time
LAYOUT = LAYOUTS["3x2"]
KEYS, STORM_CLIENTS = 100, 2000
FAILOVER_COUNTERS = ("peer_ejects", "server_ejects", "link_state_changes", "log_elections")
NPM_FOLDER = Path(sys.prefix) / "ioredis"
WITH_IOREDIS = """
const [host, port, caFile, keys] = process.argv.slice(1);
const client = new (require("ioredis"))(`rediss://${host}:${port}`, {tls: {ca: require("fs").readFileSync(caFile)}});
client.mget([...Array(+keys).keys()].map(n => `key:${n}`)).then(async values => {
    console.log(values.filter((value, n) => value == n).length, await client.incr("count"));
    client.disconnect();
});
"""


@contextlib.contextmanager
def secured_cluster(ca, *, is_memcache=False):
    with contextlib.ExitStack() as stores:

        def prepare(nodes):
            for node in nodes:
                tls.secure(node, ca)
                if is_memcache:
                    files = "ssl_chain_cert={},ssl_key={}".format(*ca.issue(f"store-{node.host}", node.host))
                    store = stores.enter_context(BareMemcached(node.host, "-Z", "-o", files))
                    node.conf |= {"data_store": "memcache", "servers": [store.server], "datastore_tls": True}
                else:
                    stores.enter_context(tls.TlsStore(node, ca))

        with running_cluster(LAYOUT, prepare=prepare, enable_gossip=True) as cluster:
            cluster.wait_leading()
            yield cluster


def clients(ca, findings):
    with secured_cluster(ca) as cluster:
        first, second, *_, last = cluster.nodes
        with redis.Redis.from_url(f"rediss://{first.host}:{tls.TLS_PORT}", ssl_ca_certs=str(ca.file)) as client:
            written = sum(client.set(f"key:{n}", n) for n in range(KEYS))
            findings.check(written == KEYS and client.incr("count") == 1, f"redis-py wrote {written} keys")
        cluster.wait_equal()
        command = ["redis-cli", "--tls", "--cacert", ca.file, "-h", last.host, "-p", str(tls.TLS_PORT), "INCR", "count"]
        said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        findings.check(said == "2\n", f"redis-cli at another node counted to {said.strip()}")
        if shutil.which("npm"):
            subprocess.run(["npm", "install", "--silent", "--prefix", NPM_FOLDER, "ioredis"], check=True)
            command = ["node", "-e", WITH_IOREDIS, second.host, str(tls.TLS_PORT), ca.file, str(KEYS)]
            said = subprocess.run(command, cwd=NPM_FOLDER, capture_output=True, text=True, check=True).stdout
            findings.check(said.split() == [str(KEYS), "3"], f"ioredis read keys and counted: {said.strip()}")
        else:
            print("left out: ioredis, because npm is not installed")
        findings.check(not sum(node.status()["plain_links"] for node in cluster.nodes), "no link is plain")
    with secured_cluster(ca, is_memcache=True) as cluster:
        writer, reader = (
            pymemcache.Client((node.host, tls.TLS_PORT), tls_context=ca.client_context(), default_noreply=False)
            for node in (cluster.nodes[0], cluster.nodes[-1])
        )
        items = {f"key:{n}": b"%d" % n for n in range(KEYS)}
        refused = writer.set_many(items)
        cluster.wait_quiet()
        findings.check(not refused and reader.get_many(list(items)) == items, f"pymemcache wrote and read {KEYS} keys")


def failovers(cluster):
    return sum(counters_of(node)[name] for node in cluster.nodes for name in FAILOVER_COUNTERS)


def switch(_ca, findings):
    with running_cluster(LAYOUT, enable_gossip=True) as cluster:
        cluster.wait_leading()
        before, keys = failovers(cluster), [os.urandom(32).hex() for _ in range(2)]
        with tls.load_on(cluster.nodes, rate_per_s=3000) as load:
            for step in tls.switch_over(cluster.nodes, *keys, pause=lambda: time.sleep(0.5), and_back=True):
                print(f"{step}: {load.result.acknowledged} requests, {len(load.result.errors)} errors", flush=True)
        result = load.result
        findings.check(not (result.errors or result.wrong or load.verify()), f"{result.line()} {result.errors[:3]}")
        findings.check(failovers(cluster) == before, f"{failovers(cluster) - before} lost links or failovers")
        problems = [line for node in cluster.nodes for line in node.status()["problems"]]
        findings.check(not problems, f"problems in status: {problems}")


def rotate(old_ca, findings):
    """Only the files change, so the nodes have to notice them. Clients that wait must stay connected."""
    new_ca, trusted = Authority(old_ca.folder, "new-ca"), old_ca.folder / "trusted.crt"

    def trust(*authorities):
        trusted.with_suffix(".new").write_bytes(b"".join(one.file.read_bytes() for one in authorities))
        trusted.with_suffix(".new").replace(trusted)

    def prepare(nodes):
        for node in nodes:
            tls.secure(node, old_ca)
            node.conf["tls_ca_file"] = str(trusted)

    def has_taken(node, reloads):
        return node.log().count("new certificates are in use") >= reloads and tls.is_settled(node, "require")

    trust(old_ca)
    with running_cluster(LAYOUTS["2x2"], prepare=prepare, enable_gossip=True, io_workers=2) as cluster:
        cluster.wait_leading()
        before, first, last = failovers(cluster), cluster.nodes[0], cluster.nodes[-1]
        steps = {
            "trust both CAs": lambda: trust(old_ca, new_ca),
            "new certificates": lambda: [tls.issue(node, new_ca) for node in cluster.nodes],
            "trust only the new CA": lambda: trust(new_ca),
        }
        with (
            tls.load_on(cluster.nodes[:2], rate_per_s=2000) as load,
            tls.client_of(cluster.nodes[1], old_ca) as blocked,
            tls.client_of(last, old_ca) as subscriber,
        ):
            blocked.send("BLPOP", "jobs", 0)
            subscriber.call("SUBSCRIBE", "news")
            for reloads, (name, step) in enumerate(steps.items(), 1):
                step()
                for node in cluster.nodes:
                    wait_for(partial(has_taken, node, reloads), 60, f"{name} at {node}")
                print(f"{name}: {load.result.acknowledged} requests, {len(load.result.errors)} errors", flush=True)
            first.call("RPUSH", "jobs", "job")
            first.call("PUBLISH", "news", "text")
            heard = blocked.reply()[-1], subscriber.reply()[-1]
        findings.check(heard == (b"job", b"text"), "a blocked client and a subscriber kept their connections")
        findings.check(not (load.result.errors or load.result.wrong or load.verify()), load.result.line())
        findings.check(failovers(cluster) == before, f"{failovers(cluster) - before} lost links or failovers")
        cluster.wait_equal()
        first.call("ACL", "SETUSER", "app", "on", ">app", "+ping")
        wait_for(lambda: last.call("AUTH", "app", "app") == b"OK", 30, "a new user at the other datacenter")


def upgrade(_ca, findings):
    if not (tree := os.environ.get("DYNOMITE_MP_OTHER_TREE")):
        print("left out: the upgrade, because DYNOMITE_MP_OTHER_TREE names no checkout")
        return
    with tempfile.TemporaryDirectory(prefix="dmp-tls-") as folder, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(folder))
        try:
            made = nodes.cluster({"dc": {"r1": 1, "r2": 1, "r3": 1}}, enable_gossip=True, cluster_key="shared")
            for node in made:
                node.environ = {"PYTHONPATH": str(Path(tree).resolve()), "PYTHONSAFEPATH": "1"}
                node.start(wait=False)
            for upgraded in range(len(made) + 1):
                for node in made:
                    wait_for(partial(reaches_all, node, len(made)), 60, f"a write through {node} at all racks")
                refusals = sum(node.log().count("refused ") + node.log().count("refused: ") for node in made)
                versions = [re.findall(r"dynomite-mp ([\d.]+),", node.log())[-1] for node in made]
                findings.check(not refusals, f"versions {versions}: writes reach all racks")
                for node in made[upgraded : upgraded + 1]:
                    node.stop()
                    node.environ = {"PYTHONPATH": str(REPO)}
                    node.start()
        finally:
            nodes.destroy()


def reaches_all(node, racks):
    with node.connect() as client:
        return client.call("SET", node.host, 1) == b"OK" and client.call("WAIT", racks - 1, 1000) == racks - 1


class StormClient:
    """A client whose first handshake message is made in advance, so that one process can send thousands at once."""

    def __init__(self, host, context):
        self._address = host, tls.TLS_PORT
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        with contextlib.suppress(ssl.SSLWantReadError):
            self._session.do_handshake()
        self.sock = socket.socket()
        self.sock.setblocking(False)

    async def get(self):
        await asyncio.get_running_loop().sock_connect(self.sock, self._address)
        await self._until_done(self._session.do_handshake)
        self._session.write(b"GET nothing\r\n")
        return await self._until_done(self._session.read)

    async def _until_done(self, step):
        loop = asyncio.get_running_loop()
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return step()
            await loop.sock_sendall(self.sock, self._outgoing.read())
            if not (received := await loop.sock_recv(self.sock, 16384)):
                raise ConnectionResetError("closed by the node")
            self._incoming.write(received)


async def outcomes_of(crowd):
    return Counter(map(repr, await asyncio.gather(*(client.get() for client in crowd), return_exceptions=True)))


def storm(ca, findings):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with secured_cluster(ca) as cluster:
        context = ca.client_context()
        crowd = [StormClient(cluster.nodes[0].host, context) for _ in range(STORM_CLIENTS)]
        before = failovers(cluster)
        with tls.load_on(cluster.nodes, clients=12, rate_per_s=500) as load:
            started = time.monotonic()
            outcomes = asyncio.run(outcomes_of(crowd))
            took_s = time.monotonic() - started
        for client in crowd:
            client.sock.close()
        served = outcomes.pop(repr(b"$-1\r\n"), 0)
        findings.check(not outcomes, f"{served} TLS clients were answered in {took_s:.1f} s; failed: {dict(outcomes)}")
        findings.check(failovers(cluster) == before, f"{failovers(cluster) - before} lost links or failovers")
        findings.check(not load.result.errors, f"other clients meanwhile: {load.result.line()}")


def mysql(ca, findings):
    if not shutil.which("mariadb-install-db"):
        print("left out: MySQL, because MariaDB is not installed")
        return
    cert_file, key_file = ca.issue("mariadb", "localhost")
    server = MariaDB(ca.folder, f"--ssl-cert={cert_file}", f"--ssl-key={key_file}", f"--ssl-ca={ca.file}")
    try:
        with pymysql.connect(unix_socket=server.socket_path, user="root") as root:
            root.query("GRANT ALL ON *.* TO node@localhost IDENTIFIED BY 'node' REQUIRE X509")
        conf = {"datastore_engine": "mysql", "servers": [f"{server.socket_path}:1"], "datastore_tls": True}
        conf |= {"datastore_user": "node", "datastore_password": "node", "datastore_persistence": None}
        with running_cluster({"dc1": {"r1": "o"}}, **conf, **ca.settings("node")) as cluster:
            findings.check(cluster.nodes[0].call("INCR", "k") == 1, "a node runs on MariaDB with mutual TLS")
    finally:
        server.stop()


def main(argv):
    findings, parts = Findings(), {part.__name__: part for part in (clients, switch, rotate, storm, mysql, upgrade)}
    with tempfile.TemporaryDirectory(prefix="dmp-tls-") as folder:
        for name in [word for word in argv if word in parts] or parts:
            parts[name](Authority(Path(folder)), findings)
    return findings.code
