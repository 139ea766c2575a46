"""The leader, then a node, breaks under pipelines of writes of all kinds; all replicas hold what was acknowledged.

`tests.accept.faults.full_load` has more faults, layouts and clients, and says how long it takes.
"""

import random

from tests.kit.scenarios import full_load as faults

KEYS = 1000
CONNECTIONS = 2
REST_S = 0.02  # other tests run beside it
NAMES = ("stop-lead", "restart", "kill-io-last")


def test_nothing_is_lost_or_doubled_under_full_load() -> None:
    rng = random.Random(1)
    with faults.running_stage("1x3", disks_wanted=False) as stage:
        asked = stage.cluster.nodes[:1]
        for name in NAMES:
            victim = faults.victim_of(stage, name, asked, rng)
            outcome = faults.run(stage, name, victim, asked, rng, keys=KEYS, connections=CONNECTIONS, rest_s=REST_S)
            assert outcome.tally.acknowledged > 0
            assert outcome.equal_s is not None, outcome.line()
            assert outcome.wrong == []
