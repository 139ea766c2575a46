"""A value that only RESTORE can carry, and that exceeds the datastores' largest argument."""

import random

import pytest

from tests.e2e.log.stage import PATIENT, leader_first, log_stage
from tests.kit.cluster import is_in_sync
from tests.kit.nodes import wait_for

pytestmark = pytest.mark.slow


def test_a_sync_names_a_stream_that_is_too_large_and_ends_when_the_limit_is_raised():
    with log_stage(datastore_config=["proto-max-bulk-len 1mb"], **PATIENT) as stage:
        cluster, rng = stage.cluster, random.Random(1)
        leader, _, victim = leader_first(cluster)
        for _ in range(3):
            leader.call("XADD", "events", "*", "field", rng.randbytes(500_000))
        with victim.store() as store:
            wait_for(lambda: store.call("XLEN", "events") == 3, 30)
            store.call("FLUSHALL")
        wait_for(lambda: "value of b'events'" in str(victim.status()["replicas"]), 30, "the key in the status")
        assert "proto-max-bulk-len" in str(victim.status()["replicas"])
        for node in cluster.nodes:
            with node.store() as store:
                store.call("CONFIG", "SET", "proto-max-bulk-len", "8mb")
        wait_for(lambda: is_in_sync(victim), 60, "the end of the sync")
        cluster.wait_equal()
