"""A cluster of 3 racks x 2 nodes with TLS: `make accept TOPIC=tls ARGS="clients switch storm mysql"`.

    clients   redis-cli, redis-py, ioredis and pymemcache, with TLS on all links
    switch    under load from plain text to `require`, then to a new cluster key
    storm     2,000 TLS clients connect at once
    mysql     one node on a MariaDB that takes only TLS

Faults with certificate reloads are `make accept TOPIC=chaos ARGS="--tls --layout 3x2"`.
"""

import asyncio
import contextlib
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pymemcache
import pymysql
import redis

from tests.kit import tls
from tests.kit.certificates import Authority
from tests.kit.cluster import figures, running_cluster
from tests.kit.load.disk_store import MariaDB
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.one_node import Findings

TOPIC = "tls"
TITLE = "usual clients, a switch-over under load and a storm of handshakes"
LAYOUT = {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}
KEYS, STORM_CLIENTS = 100, 2000
FAILOVER_COUNTERS = ("peer_ejects", "server_ejects", "link_state_changes", "missed_writes")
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
    counted = sum(figures(node)[name] for node in cluster.nodes for name in FAILOVER_COUNTERS)
    return counted + sum(node.log().count("this node leads no keys") for node in cluster.nodes)


def switch(_ca, findings):
    with running_cluster(LAYOUT, enable_gossip=True) as cluster:
        cluster.wait_leading()
        before, keys = failovers(cluster), [os.urandom(32).hex() for _ in range(2)]
        with tls.load_on(cluster.nodes, rate_per_s=3000) as load:
            for step in tls.switch_over(cluster.nodes, *keys, pause=lambda: time.sleep(0.5)):
                print(f"{step}: {load.result.acknowledged} requests, {len(load.result.errors)} errors", flush=True)
        result = load.result
        findings.check(not (result.errors or result.wrong or load.verify()), f"{result.line()} {result.errors[:3]}")
        findings.check(failovers(cluster) == before, f"{failovers(cluster) - before} lost links or failovers")
        problems = [line for node in cluster.nodes for line in node.status()["problems"]]
        findings.check(not problems, f"problems in status: {problems}")


async def connect_all(host, context):
    async def one():
        reader, writer = await asyncio.open_connection(host, tls.TLS_PORT, ssl=context, ssl_handshake_timeout=120)
        writer.write(b"GET nothing\r\n")
        return await reader.readline() == b"$-1\r\n", writer

    outcomes = await asyncio.gather(*(one() for _ in range(STORM_CLIENTS)), return_exceptions=True)
    served = [outcome for outcome in outcomes if isinstance(outcome, tuple)]
    for _, writer in served:
        writer.transport.abort()
    return sum(is_good for is_good, _ in served)


def storm(ca, findings):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with secured_cluster(ca) as cluster:
        before = failovers(cluster)
        with tls.load_on(cluster.nodes, clients=12, rate_per_s=500) as load:
            started = time.monotonic()
            served = asyncio.run(connect_all(cluster.nodes[0].host, ca.client_context()))
            took_s = time.monotonic() - started
        findings.check(served == STORM_CLIENTS, f"{served} TLS clients connected and were answered in {took_s:.1f} s")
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
    findings, parts = Findings(), {"clients": clients, "switch": switch, "storm": storm, "mysql": mysql}
    with tempfile.TemporaryDirectory(prefix="dmp-tls-") as folder:
        for name in [word for word in argv if word in parts] or parts:
            parts[name](Authority(Path(folder)), findings)
    return findings.code
