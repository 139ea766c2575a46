"""A sync needs no room for both the keys that the source has deleted and those that it has added."""

import pytest

from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.replication import copy
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, differences, settle, started
from tests.sim.log.scripts import leader_first


@pytest.mark.parametrize(("log_bytes", "full_syncs"), [(1500, 1), (15_000, 0)])
def test_a_full_datastore_first_deletes_the_stale_keys(monkeypatch, log_bytes, full_syncs):
    world = started(limits=Limits(log_bytes=log_bytes, recent_bytes=500))
    leader, away, _ = leader_first(world)
    for number in range(100):
        ask(leader, "SET", f"old{number}", 1, level="DC_QUORUM")
    settle(world)
    away.kill()
    for number in range(100):
        ask(leader, "DEL", f"old{number}", level="DC_QUORUM")
        ask(leader, "SET", f"new{number}", "x" * 200, level="DC_QUORUM")
        world.run(0.03)
    world.run(3)
    monkeypatch.setattr(copy, "PAGE_KEYS_MOST", 8)
    monkeypatch.setattr(RedisStore, "has_room", property(lambda _: len(away.store.keys.values) < 120))
    away.start()
    counts = []
    assert world.run(30, lambda: counts.append(len(away.store.keys.values)) or world.is_settled(), every_us=0)
    assert 120 <= max(counts) < 160 and not differences(world)
    assert world.counts["log_full_syncs"] == full_syncs
