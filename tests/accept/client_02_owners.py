"""No node hands a request on to its neighbour: with DynoRedis, and with clients of Redis Cluster."""

from __future__ import annotations

import contextlib
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import redis

from tests.accept.chaos_faults import signal_all
from tests.accept.cluster_parts import Cluster, figures, running_cluster
from tests.accept.one_node import Findings, options
from tests.accept.programs import FOLDER, LAYOUTS, install
from tests.e2e.harness import CLIENT_PORT, Node, wait_for
from tests.load.either_client import KINDS, opened

TOPIC = "client"
TITLE = "2: every request goes to an owner in the client's rack"
LEFT_OUT_S = 0.2
IN_NODE = """
const [, host, port] = process.argv, ioredis = require('ioredis'), redis = require('redis')
async function use(client) {
  for (let n = 0; n < 2000; n++) {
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


@contextlib.contextmanager
def with_slots(layout: Any) -> Iterator[Cluster]:
    def by_slots(nodes: list[Node]) -> None:
        for node in nodes:
            node.conf["tokens"] = str(int(str(node.conf["tokens"])) >> 18)
        for node in nodes:
            seeds = (seed.rpartition(":") for seed in node.conf["dyn_seeds"])
            node.conf["dyn_seeds"] = [f"{head}:{int(token) >> 18}" for head, _, token in seeds]

    with running_cluster(layout, prepare=by_slots, hash="redis_slot", hash_tag='"{}"', cluster_mode="slots") as cluster:
        yield cluster


def mixed(client: Any, operations: int, is_split: bool = True) -> None:
    source = random.Random(1)
    for number in range(operations // 8):
        key, *keys = (f"k{source.randrange(10_000)}" for _ in range(6))
        assert client.set(key, number) and client.get(key) == b"%d" % number
        assert client.incr(f"n{key}") > 0 and client.hset(f"h{key}", "f", number) >= 0
        client.expire(f"h{key}", 1000), client.delete(*keys)
        if is_split:
            assert client.mset(dict.fromkeys(keys, 1)) and client.mget(keys) == [b"1"] * 5
        else:
            assert client.exists(*keys) == 0 and client.ttl(f"h{key}") > 0


def hops(cluster: Cluster, work: Callable[[], object]) -> tuple[int, set[str]]:
    """Requests that were handed on, and the racks to which the client has sent more than its questions."""
    before = [figures(node) for node in cluster.nodes]
    work()
    grown = [
        {name: now - was[name] for name, now in figures(node).items()}
        for node, was in zip(cluster.nodes, before, strict=True)
    ]
    asked = [one["client_responses"] - one["dnode_client_requests"] for one in grown]  # the first counts peers too
    racks = {
        str(node.conf["rack"]) for node, count in zip(cluster.nodes, asked, strict=True) if count > sum(asked) / 10
    }
    return sum(one["forwarded_requests"] for one in grown), racks


def left_out_after_s(cluster: Cluster) -> float:
    asked, victim = cluster.nodes[:2]
    with asked.connect() as client:
        signal_all(victim.processes(), signal.SIGKILL)
        killed_s = time.monotonic()
        wait_for(lambda: victim.host.encode() + b":" not in client.call("CLUSTER", "NODES"), 10, poll_s=0.002)
    return time.monotonic() - killed_s


def main(argv: Sequence[str]) -> int:
    findings, operations = Findings(), 4000 if options(argv, TITLE).short else 100_000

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
        findings.check(seconds < LEFT_OUT_S, f"a killed node is left out after {seconds * 1000:.0f} ms")
    return findings.code
