"""No node hands a request on to its neighbour: with DynoRedis, and with clients of Redis Cluster."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Sequence

import redis

from tests.accept.compatibility.programs import FOLDER, LAYOUTS, install
from tests.kit.cluster import Cluster, running_cluster
from tests.kit.load.either_client import KINDS, opened
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.client_routing import hops, left_out_after_s, mixed, with_slots

TOPIC = "client"
TITLE = "every request goes to an owner in the client's rack"
LEFT_OUT_S = 0.2
IN_NODE = """
const [, host, port] = process.argv, ioredis = require('ioredis'), redis = require('redis')
async function use(client) {
  for (let n = 0; n < 500; n++) {
    await client.set('js' + n, String(n))
    if (await client.get('js' + n) !== String(n)) throw new Error('js' + n)
  }
}
(async () => {
  await use(new ioredis.Cluster([{host, port}]))
  const other = redis.createCluster({rootNodes: [{url: `redis://${host}:${port}`}]})
  await other.connect()
  await use(other)
  process.exit(0)
})()
"""


def main(argv: Sequence[str]) -> int:
    findings, operations = Findings(), 800 if options(argv, TITLE).short else 100_000

    def check(name: str, cluster: Cluster, work: Callable[[], object], rack: str | None) -> None:
        forwarded, racks = hops(cluster, work)
        findings.check(
            not forwarded and (not rack or racks == {rack}), f"{name}: {forwarded} forwarded; {sorted(racks)}"
        )

    with running_cluster(LAYOUTS["3x2"]) as cluster:
        host = cluster.nodes[0].host
        forwarded, _ = hops(cluster, lambda: mixed(redis.Redis(host, CLIENT_PORT), 800))
        findings.check(forwarded > 100, f"for comparison, 800 operations of redis.Redis: {forwarded} forwarded")
        for kind in KINDS:
            with opened(kind, f"dyno://{host}?rack=r2") as client:
                check(f"{operations} of DynoRedis, {kind}", cluster, lambda c=client: mixed(c, operations), "r2")
    with with_slots(LAYOUTS["3x2"]) as cluster:
        host = cluster.nodes[0].host
        with redis.RedisCluster(host, CLIENT_PORT, client_name="rack=r3") as other:
            check(f"{operations} of RedisCluster", cluster, lambda: mixed(other, operations, False), "r3")
        words = [
            "redis-benchmark",
            "--cluster",
            "-h",
            host,
            "-p",
            str(CLIENT_PORT),
            "-r",
            "10000",
            "-t",
            "set,get,incr",
        ]
        words += ["-q", "-n", str(operations)]
        check("redis-benchmark", cluster, lambda: subprocess.run(words, check=True, capture_output=True), "r1")
        if shutil.which("npm"):
            install()
            script = ["node", "-e", IN_NODE, host, str(CLIENT_PORT)]
            check("ioredis, node-redis", cluster, lambda: subprocess.run(script, check=True, cwd=FOLDER), None)
        seconds = left_out_after_s(cluster)
        findings.goal(seconds < LEFT_OUT_S, f"a killed node is left out after {seconds * 1000:.0f} ms")
    return findings.code
