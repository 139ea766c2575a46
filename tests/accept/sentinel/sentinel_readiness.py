"""The two readiness checks, as HAProxy and a disruption budget use them.

The evictions follow the budget's rule, maxUnavailable 1, with the readiness probe of the chart: a node is stopped as
soon as all three pass it. Each comes back with an empty volume, so it needs a full sync. No Kubernetes is involved.
"""

import argparse
import itertools
import random
import re
import shutil
import time
from collections.abc import Sequence

from tests.accept.sentinel.sentinel_clients import longest_pause
from tests.accept.sentinel.servers import QUORUM
from tests.kit.cluster import LAYOUTS, many
from tests.kit.faults import FAULTS, Stage, running_stage
from tests.kit.nodes import CLIENT_PORT, REPO, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.scenarios.load_balancer import Writer, haproxy, writers
from tests.kit.sentinel import passes

TOPIC = "sentinel"
TITLE = "HAProxy moves a partitioned node's clients within 3 s, and evictions fail no write"
SHORT = "--no-haproxy --keys 5000 --evictions 3"
MOVED_S, FAULT_S = 3.0, 5.0


def check_haproxy(stage: Stage, findings: Findings) -> None:
    nodes = stage.cluster.nodes
    with haproxy(nodes) as host:
        for name, victim in itertools.product(("partition", "pause-node", "kill-node"), nodes):
            wait_for(lambda: all(passes(node, "synced") for node in nodes), 60, "all nodes")
            time.sleep(1.5)  # HAProxy takes the last victim back, so that each node gets a client
            with writers(host, 3, 30) as clients:
                begin_s, strike = time.monotonic(), FAULTS[name](stage, victim, random.Random(0))
                time.sleep(FAULT_S)
                pause_s = max(longest_pause(one.acknowledged_s, begin_s, time.monotonic()) for one in clients)
                strike.heal()
            findings.check(pause_s <= MOVED_S, f"{name} of {victim.conf['rack']}: served again after {pause_s:.1f} s")


def check_evictions(stage: Stage, findings: Findings, probe: str, keys: int, evictions: int) -> None:
    nodes = stage.cluster.nodes
    wait_for(lambda: all(passes(node, "synced") for node in nodes), 60, "all nodes")
    with nodes[0].connect(60) as client:
        many(client, [("MSET", *(f"key:{n + more}" for more in range(200))) for n in range(0, 2 * keys, 200)])
    clients = [Writer(node.host, CLIENT_PORT, 30) for node in nodes]
    for one in clients:
        one.start()
    try:
        for victim in itertools.islice(itertools.cycle(nodes), evictions):
            wait_for(lambda: all(passes(node, probe) for node in nodes), 120, "the budget to allow an eviction")
            victim.stop()
            shutil.rmtree(str(victim.conf["data_dir"]))
            victim.start(timeout_s=60)
        wait_for(lambda: all(passes(node, "synced") for node in nodes), 120, "the last node")
    finally:
        for one in clients:
            one.is_stopped.set()
        for one in clients:
            one.join()
    done, errors = sum(len(one.acknowledged_s) for one in clients), [text for one in clients for text in one.errors]
    counts = f"{done} writes, {len(errors)} errors {errors[:1]}"
    findings.check(not errors, f"{evictions} evictions by /health/{probe}: {counts}")
    findings.check(nodes[0].call("DBSIZE") == keys + 1, f"all {keys} keys are still there")


def main(argv: Sequence[str]) -> int:
    chart = (REPO / "packaging/helm/dynomite-mp/templates/statefulsets.yaml").read_text()
    (probe,) = re.findall(r"readinessProbe:\s+httpGet: \{path: /health/(\w+)", chart)
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--probe", default=probe, help="the check by which pods count as ready")
    parser.add_argument("--keys", type=int, default=50_000)
    parser.add_argument("--evictions", type=int, default=6)
    parser.add_argument("--no-haproxy", action="store_true")
    options, findings = parser.parse_args(argv), Findings()
    with running_stage(LAYOUTS["1x3"], load_balancer=True, **QUORUM) as stage:
        if not options.no_haproxy:
            if not (shutil.which("haproxy") and stage.allows("partition")):
                print("this needs root, and Debian's nftables and haproxy")
                return SKIPPED
            check_haproxy(stage, findings)
        check_evictions(stage, findings, options.probe, options.keys, options.evictions)
    return findings.code
