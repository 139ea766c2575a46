"""Partitions two datacenters while both write the same keys of every type, and measures how soon they are equal again.

Anti-entropy repair is off. Increments and pushes are also counted, so equal replicas that have lost writes fail.
Streams have their home in dc1, so dc2 refuses XADD during the partition.
"""

import argparse
import itertools
import random
import time
from collections import Counter
from collections.abc import Sequence

from tests.accept.active.paced import Words, paced
from tests.kit.cluster import Cluster, counters_of
from tests.kit.faults import FAULTS, running_stage
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "active"
TITLE = "after a partition of five minutes, two datacenters are equal within 30 s"
SHORT = "--partition-seconds 3 --partition-rate 300"
LAYOUT = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
KEYS, FIELDS = 500, 20  # of each kind, and of each key
LIMIT_S, PATIENCE_S = 30, 120
# K is one of the kind's keys, F one of its fields, N a number and U a unique value.
WRITES = [
    (kind, line.split())
    for kind, lines in {
        "string": ("SET K U", "SET K U EX 3600", "DEL K"),
        "text": ("APPEND K N",),
        "counter": ("INCR K",),
        "hash": ("HSET K F N", "HINCRBY K F N", "HDEL K F", "EXPIRE K 3600"),
        "set": ("SADD K F", "SREM K F"),
        "zset": ("ZADD K N F", "ZINCRBY K N F", "ZREM K F"),
        "list": ("LPUSH K U", "LPUSH K U", "RPOP K"),
        "stream": ("XADD K * f U",),
        ":hll": ("PFADD K U",),
    }.items()
    for line in lines
]


class Load:
    def __init__(self) -> None:
        self._rng, self._numbers = random.Random(0), itertools.count()
        self.acknowledged = 0
        self.errors: Counter[str] = Counter()
        self._added: Counter[str] = Counter()  # increments and stream entries, by key
        self._pushed: set[bytes] = set()
        self._popped: set[bytes] = set()

    def draw(self) -> Words:
        rng = self._rng
        kind, words = rng.choice(WRITES)
        values = {"K": f"{kind}:{rng.randrange(KEYS)}", "F": rng.randrange(FIELDS), "N": rng.randrange(100)}
        values["U"] = b"v%d" % next(self._numbers)
        return tuple(values.get(word, word) for word in words)

    def note(self, words: Words, reply: object) -> None:
        if isinstance(reply, Exception):
            self.errors[f"{words[0]}: {reply}"] += 1
            return
        self.acknowledged += 1
        if words[0] in ("INCR", "XADD"):
            self._added[words[1]] += 1
        elif words[0] == "LPUSH":
            self._pushed.add(words[2])
        elif words[0] == "RPOP" and isinstance(reply, bytes):
            self._popped.add(reply)

    def losses(self, cluster: Cluster) -> tuple[int, int]:
        """Return the counters and streams that have a wrong count, and the elements that lists have wrongly."""
        with cluster.nodes[0].connect(30) as client:
            held = {key: int(client.call("GET" if "counter" in key else "XLEN", key) or 0) for key in self._added}
            left = {one for number in range(KEYS) for one in client.call("LRANGE", f"list:{number}", 0, -1)}
        return sum(held[key] != count for key, count in self._added.items()), len(left ^ (self._pushed - self._popped))


def seconds_until_equal(cluster: Cluster) -> tuple[float, list[str]]:
    """The keys are compared only while no node has a backlog, because that takes CPU time from the merge."""
    began_s = time.monotonic()
    while True:
        time.sleep(0.5)
        rows = [row for node in cluster.nodes for row in node.status()["datacenters"] if not row["is_local"]]
        passed_s = time.monotonic() - began_s
        if passed_s > PATIENCE_S or not any(row["waiting"] for row in rows):
            problems = cluster.replica_problems()
            if passed_s > PATIENCE_S or not problems:
                return time.monotonic() - began_s, problems


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--partition-seconds", type=float, default=300)
    parser.add_argument("--partition-rate", type=int, default=2000, help="writes a second in each datacenter")
    options, findings, load = parser.parse_known_args(argv)[0], Findings(), Load()
    with running_stage(LAYOUT, replication="log", anti_entropy_interval_ms=0) as stage:
        cluster = stage.cluster
        if not stage.allows("partition-datacenter"):
            print("a partition needs root and nftables")
            return SKIPPED
        with cluster.nodes[0].connect(30) as one, cluster.nodes[1].connect(30) as other:
            strike = FAULTS["partition-datacenter"](stage, cluster.nodes[0], random.Random(0))
            time.sleep(3)  # until the connections have timed out; a write for a home would wait for that
            for replies in paced((one, other), load.draw, options.partition_rate, options.partition_seconds):
                for words, reply in replies:
                    load.note(words, reply)
        strike.heal()
        seconds, problems = seconds_until_equal(cluster)
        rate = (load.acknowledged + load.errors.total()) / options.partition_seconds / 2
        findings.check(rate > 0.98 * options.partition_rate, f"{rate:.0f} writes a second were sent to each side")
        is_expected = all(error.startswith("XADD") and "home" in error for error in load.errors)
        findings.check(is_expected, f"{load.acknowledged} writes were acknowledged; errors: {dict(load.errors)}")
        findings.check(not problems, f"{len(problems)} keys differ {problems[:3] or ''}")
        findings.check(seconds <= LIMIT_S, f"the comparison ended {seconds:.1f} s after the partition")
        counts, elements = load.losses(cluster)
        findings.check(not (counts or elements), f"{counts} counters or streams and {elements} list elements are wrong")
        incomplete = sum(counters_of(node)["log_incomplete_merges"] for node in cluster.nodes)
        findings.check(not incomplete, f"{incomplete} merges were incomplete")
        findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
