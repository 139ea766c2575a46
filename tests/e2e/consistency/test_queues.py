"""Queues, locks and ids used by clients of three nodes at once: all of it is exact, and the replicas end equal."""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TypeVar

import pytest

from tests.kit.cluster import Cluster, running_cluster, targets
from tests.kit.load.queue_lines import LINES
from tests.kit.load.queue_parts import Line, Outcome, replica_problems, run_line
from tests.kit.nodes import wait_for
from tests.kit.scenarios import queue_speed

JOBS = {50: 2000, 1: 300}
LOCK_JOBS = 60
TIMEOUT_S = 60.0
ATTEMPTS = 5
Found = TypeVar("Found", Outcome, queue_speed.Turn)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"rack1": "o", "rack2": "o", "rack3": "o"}}) as running:
        yield running


def without_errors(cluster: Cluster, name: str, run: Callable[[str], Found]) -> tuple[str, Found]:
    """The name of an attempt, and what it has found. Where requests failed while a node stalled, as all do on a
    machine that is suspended, there is another one: that is a fault, and these tests are about clusters without."""
    for attempt in range(ATTEMPTS):
        before = stalls(cluster)
        found = run(f"{name}/{attempt}")
        if not found.errors or stalls(cluster) == before:
            break
    assert found.errors == Counter()
    return f"{name}/{attempt}", found


def stalls(cluster: Cluster) -> int:
    return sum(node.log().count("this process stood still") for node in cluster.nodes)


@pytest.mark.parametrize(
    ("line", "depth"),
    [pytest.param(line, depth, id=f"{line.name}-{depth}") for line in LINES for depth in line.depths],
)
def test_each_job_comes_out_once(cluster: Cluster, line: Line, depth: int) -> None:
    jobs = JOBS[depth] if line.share == 1 else LOCK_JOBS
    prefix, outcome = without_errors(
        cluster,
        f"{line.name}/{depth}",
        lambda prefix: run_line(line, depth, targets(cluster.nodes), jobs, TIMEOUT_S, prefix),
    )
    assert (outcome.jobs, outcome.twice, outcome.never) == (jobs, 0, 0)
    wait_for(lambda: not replica_problems(cluster, line, prefix), 10, f"equal replicas of {prefix}")


@pytest.mark.parametrize("call", queue_speed.CALLS)
def test_clients_of_all_nodes_get_no_errors(cluster: Cluster, call: str) -> None:
    work = queue_speed.CALLS[call]
    without_errors(cluster, "test", lambda name: queue_speed.take_turn(work, targets(cluster.nodes), 0.2, name))
