"""Writes in two datacenters while the replication between them is interrupted."""

from __future__ import annotations

import signal
import time

from tests.kit.cluster import Cluster, target
from tests.kit.faults import signal_all
from tests.kit.load.steady import SteadyLoad, SteadyPlan
from tests.kit.nodes import STORE_PORT, wait_for
from tests.kit.one_node import Findings

LAYOUT = {"dc1": {"a": "o", "b": "o"}, "dc2": {"c": "o", "d": "o"}}
GIVE_UP_S = 120.0


def seconds_until_equal(
    cluster: Cluster, since: float, most_s: float = GIVE_UP_S, only: str = ""
) -> tuple[float, list[str]]:
    """Until every key (with `only` in its name) is the same on all replicas; what still differs after a long time."""
    while True:
        problems = [text for text in cluster.replica_problems() if only in text.split(" ")[0]]
        took_s = time.monotonic() - since
        if not problems or took_s > most_s:
            return took_s, problems
        time.sleep(0.2)


def fan_out_killed(cluster: Cluster, findings: Findings, rate_per_s: float, outage_s: float) -> None:
    """dc2's first rack is what a's writes go through."""
    near, through, other = cluster.nodes[0], cluster.nodes[2], cluster.nodes[3]
    plan = SteadyPlan((target(near),), rate_per_s=rate_per_s, read_share=0.0, count_share=1.0)
    with SteadyLoad(plan) as load:
        time.sleep(2.0)
        signal_all(through.processes(), signal.SIGKILL)
        through.wait()
        time.sleep(outage_s)
        through.start(wait=False)
        wait_for(lambda: through.call("PING") == b"PONG", 30, "the first PONG")
        back = time.monotonic()
        time.sleep(1.0)
    took_s, problems = seconds_until_equal(cluster, back, 10.0 + 2 * outage_s, only="count'")
    lists = len(cluster.replica_problems())
    problems += [text for node in (near, other, through) for text in load.verify((node.host, STORE_PORT))]
    for text in (load.result.error_table(), *problems[:10]):
        if text:
            print(text)
    findings.check(
        not load.result.errors and not problems,
        f"node killed through which the other datacenter gets its writes: {len(load.result.errors)} client errors, "
        f"{len(problems)} counters not as acknowledged, all equal {took_s:.1f} s after its return; "
        f"{lists} lists in another order; "
        f"{load.result.line()}",
    )
