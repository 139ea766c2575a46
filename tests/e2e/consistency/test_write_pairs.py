"""Pairs of write commands race on the same keys through all nodes of three racks; then the replicas become equal.

This is a choice of the pairs, and `tests.accept.queues.queues_pairs` runs all of them.
"""

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.load.write_pairs import all_pairs, covering_pairs
from tests.kit.scenarios.write_pairs import LAYOUTS, known_ways, race, summed

SEED = 1
LOAD_S = 4.0
PATIENCE_S = 60.0


def test_replicas_are_equal_after_every_write_command_has_raced_with_another() -> None:
    with running_cluster(LAYOUTS["3-racks"]) as cluster:
        ways, _ = known_ways(cluster.nodes[0])
        pairs = covering_pairs(all_pairs(ways), SEED)
        outcome = race(cluster, pairs, LOAD_S, SEED, equal_after_s=0.0, look_on_s=PATIENCE_S)
    assert {way.label for way in ways} <= set(outcome.answers.by_label)
    assert not outcome.answers.failed
    if outcome.still:
        pytest.fail("\n".join(summed(outcome.still)))
