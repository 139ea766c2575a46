"""Many subscribers, many blocked clients, and a SCAN over many keys while its node is killed."""

from __future__ import annotations

import argparse
import contextlib
import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import psutil

from tests.kit.cluster import Cluster, many, running_cluster
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings

TOPIC = "crowds"
TITLE = "each message and each element once, waiting costs nothing, SCAN misses no key"
RACKS = {"r1": "oo", "r2": "oo", "r3": "oo"}
BATCH = 100
IDLE_S = 10
IDLE_SHARE = 0.002  # of a core, for each node, beyond what it takes without clients


def subscribers(cluster: Cluster, count: int, messages: int, findings: Findings) -> None:
    with contextlib.ExitStack() as stack:
        nodes = random.Random(1).choices(cluster.nodes, k=1 + count)
        publisher, *clients = (stack.enter_context(node.connect(60)) for node in nodes)
        for client in clients:
            client.call("SUBSCRIBE", "news")
        near = sum(node.conf["datacenter"] == nodes[0].conf["datacenter"] for node in nodes[1:])
        wait_for(lambda: publisher.call("PUBSUB", "NUMSUB", "news")[1] == near, 30, "its datacenter to answer")
        wrong = 0
        for first in range(0, messages, BATCH):
            numbers = range(first, first + BATCH)
            wrong += sum(told != near for told in many(publisher, [("PUBLISH", "news", one) for one in numbers]))
            wrong += sum(int(client.reply()[2]) != one for client in clients for one in numbers)
        wrong += sum(client.call("PING")[0] != b"pong" for client in clients)
    findings.check(not wrong, f"{count} subscribers in two datacenters, {messages} messages: {wrong} wrong")


def consumers(cluster: Cluster, elements: int, findings: Findings) -> None:
    def consume(node: Node) -> list[int]:
        with node.connect(60) as client:
            return list(iter(lambda: int(client.call("BLPOP", "jobs", 0)[1]), -1))

    nodes = [*cluster.nodes] * 2
    with ThreadPoolExecutor(len(nodes)) as pool, nodes[0].connect(60) as producer:
        shares = pool.map(consume, nodes)
        for number in (*range(elements), *[-1] * len(nodes)):
            producer.call("RPUSH", "jobs", number)
        found = sorted(number for share in shares for number in share)
    findings.check(found == list(range(elements)), f"{elements} elements, BLPOP at every node: {len(found)} taken")


def costs(cluster: Cluster) -> tuple[float, int]:
    """The share of a core that the io worker of a node takes, and the connections of all datastores."""
    workers = [psutil.Process(node.pid_of("io[0]")) for node in cluster.nodes]
    before_s = sum(sum(one.cpu_times()[:2]) for one in workers)
    time.sleep(IDLE_S)
    used_s, connections = sum(sum(one.cpu_times()[:2]) for one in workers) - before_s, 0
    for node in cluster.nodes:
        with node.store() as store:
            connections += len(store.call("CLIENT", "LIST").splitlines())
    return used_s / IDLE_S / len(workers), connections


def waiters(cluster: Cluster, count: int, findings: Findings) -> None:
    share, connections = costs(cluster)
    with contextlib.ExitStack() as stack:
        for number in range(count):
            stack.enter_context(cluster.nodes[number % len(cluster.nodes)].connect()).send("BLPOP", number % 10, 0)
        wait_for(lambda: sum(node.call("CLIENT", "LIST").count(b"flags=b") for node in cluster.nodes) == count, 60)
        found = costs(cluster)
    findings.check(found[1] <= connections, f"{count} blocked: {found[1]} datastore connections, {connections} before")
    findings.goal(found[0] < share + IDLE_SHARE, f"an io worker takes {found[0]:.2%} of a core, {share:.2%} before")


def scan(cluster: Cluster, keys: int, findings: Findings) -> None:
    victim, asked = cluster.nodes[:2]  # the scan begins at the first of the rack
    with asked.connect(60) as client:
        for first in range(0, keys, BATCH):
            assert client.call("MSET", *(word for key in range(first, first + BATCH) for word in (key, 1))) == b"OK"
        cluster.wait_quiet()
        steps, cursor, found = [(keys // 4, victim.kill), (keys // 2, victim.start)], b"", set()
        while cursor != b"0":
            cursor, page = client.call("SCAN", cursor or 0, "COUNT", 1000)
            found.update(page)
            if steps and len(found) > steps[0][0]:
                steps.pop(0)[1]()
    findings.check(len(found) == keys and not steps, f"SCAN while a node is killed and starts: {len(found)} of {keys}")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--short", action="store_true", help="a tenth of the clients and messages")
    part, findings = 10 if parser.parse_args(argv).short else 1, Findings()
    with running_cluster({"dc1": RACKS, "dc2": {"r1": "oo"}}) as cluster:
        subscribers(cluster, 100 // part, 10_000 // part, findings)
    with running_cluster({"dc1": RACKS}) as cluster:
        consumers(cluster, 10_000 // part, findings)
        waiters(cluster, 1000 // part, findings)
        scan(cluster, 1_000_000 // part**2, findings)
    return findings.code
