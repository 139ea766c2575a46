"""Values whose DUMP exceeds the datastores' largest argument."""

import os
import random
from pathlib import Path

import pytest

from dynomite_mp.datastore import managed
from tests.e2e.log.stage import PATIENT, leader_first, log_stage, stored
from tests.e2e.recovery.test_syncs import empty_and_sync
from tests.kit.cluster import is_in_sync
from tests.kit.nodes import wait_for

pytestmark = pytest.mark.slow
LATER_MS = 2**42


def without_consumers_times(reply):
    if not isinstance(reply, list):
        return reply
    ignored = b"seen-time", b"active-time", b"radix-tree-keys", b"radix-tree-nodes"
    return [without_consumers_times(one) for at, one in enumerate(reply) if not at or reply[at - 1] not in ignored]


def test_a_sync_copies_streams_and_expiring_fields_element_by_element(monkeypatch):
    monkeypatch.setenv("PATH", f"{Path(managed.bundled_binary()).parent}:{os.environ['PATH']}")
    with log_stage(datastore_config=["proto-max-bulk-len 1mb"], **PATIENT) as stage:
        rng, (leader, follower, victim) = random.Random(1), leader_first(stage.cluster)
        writes = [
            *(("XADD", "events", f"{number}-1", "field", rng.randbytes(400_000)) for number in range(1, 8)),
            *(("XGROUP", "CREATE", "events", name, 0) for name in ("busy", "idle")),
            ("XREADGROUP", "GROUP", "busy", "worker", "COUNT", 4, "STREAMS", "events", ">"),
            ("XGROUP", "CREATECONSUMER", "events", "idle", "waiting"),
            ("XDEL", "events", "3-1", "7-1"),
            ("XTRIM", "events", "MINID", "2-0"),
            ("PEXPIREAT", "events", LATER_MS),
            *(("HSET", "fields", name, rng.randbytes(400_000)) for name in "abc"),
            ("HPEXPIREAT", "fields", LATER_MS, "FIELDS", 1, "b"),
        ]
        assert not any(isinstance(leader.call(*words), Exception) for words in writes)
        empty_and_sync(victim)
        wait_for(lambda: stored(victim, "DBSIZE") == 3 and is_in_sync(victim), 60, "the end of the sync")
        for words in (("XINFO", "STREAM", "events", "FULL"), ("PEXPIRETIME", "events"), ("HMGET", "fields", *"abc")):
            # Either replica may be the source, and their delivery times can differ by the time that a reply takes.
            copy, *sources = (without_consumers_times(stored(node, *words)) for node in (victim, follower, leader))
            assert copy in sources
        stage.cluster.wait_equal()
        assert stored(victim, "XPENDING", "events", "busy")[0] == 4
        assert stored(victim, "HPEXPIRETIME", "fields", "FIELDS", 3, *"abc") == [-1, LATER_MS, -1]
