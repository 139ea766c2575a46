"""Restarts three racks of two nodes under load, one rack at a time, and waits only for /health/settled.

    make accept TOPIC=monitoring_rolling_restart ARGS="--level DC_ONE"

The clients are at the racks that keep running. They must get no error, and their history must keep the contract. All
keys are read once more after the last restart, so a lost write is a violation.
"""

import argparse
import time
from collections.abc import Sequence

from tests.kit.admin_port import is_settled
from tests.kit.cluster import LAYOUTS, LEVELS, Cluster, running_cluster, targets
from tests.kit.driver import Driver
from tests.kit.history import check
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.operations import Conditions, Outcome
from tests.kit.scenarios.contract import SETTINGS, TOLERANCE_S
from tests.kit.workloads import Workloads

TOPIC = "monitoring"
TITLE = "a rolling restart that /health/settled paces loses no write, and clients at other nodes get no error"
SHORT = "--level DC_QUORUM"
KINDS = ("registers", "queues", "counters", "transactions")
LOAD_S = 0.3  # before a rack stops
DOWN_S = 1.0  # gives the rack something to catch up on


def restart_rack(cluster: Cluster, rack: Sequence[Node], workloads: Workloads, level: str) -> tuple[Driver, float]:
    """Return the stopped clients, and the seconds from the start of the nodes until they were settled."""
    others = [node for node in cluster.nodes if node not in rack]
    with Driver(workloads, targets(others), level, rest_s=0.002) as driver:
        time.sleep(LOAD_S)
        for node in rack:
            node.stop()
        time.sleep(DOWN_S)
        started_s = time.monotonic()
        for node in rack:
            node.start(wait=False)
        for node in rack:
            wait_for(lambda node=node: is_settled(node), 60, f"{node} to be settled")
        return driver, time.monotonic() - started_s


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--level", type=str.upper, choices=LEVELS, nargs="+", default=["DC_QUORUM", "DC_ONE"])
    findings = Findings()
    settings = {"replication": "log", "datastore_persistence": "aof_everysec", **SETTINGS}
    with running_cluster(LAYOUTS["3x2"], **settings) as cluster:
        cluster.wait_leading()
        for level in parser.parse_args(list(argv)).level:
            loads = [Workloads(seed, KINDS, prefix=f"{level}:{seed}:") for seed in range(len(cluster.racks))]
            racks = zip(cluster.racks.values(), loads, strict=True)
            drivers, waits_s = zip(*(restart_rack(cluster, rack, load, level) for rack, load in racks), strict=True)
            cluster.wait_equal()
            problems = []
            for driver, load in zip(drivers, loads, strict=True):
                conditions = Conditions(TOLERANCE_S, (), (), driver.now_s())
                driver.read_all()
                problems += [op for op in load.history if op.outcome is not Outcome.REPLY]
                problems += check(load.history, conditions)
            findings.check(
                not problems,
                f"{level}: {len(problems)} errors and violations in {sum(len(load.history) for load in loads)}"
                f" operations; a rack was settled at most {max(waits_s):.1f} s after its start",
            )
            for problem in problems[:5]:
                print(problem)
    return findings.code
