"""Hash fields that a wrong clock has expired at a majority."""

from pathlib import Path

from tests.e2e.log.stage import at_level, leader_first, log_stage, stored
from tests.kit.nodes import wait_for
from tests.kit.wall_clock import give_own_clock, set_clock


def test_a_returning_replica_saves_and_drops_the_last_field_with_a_deadline(redis_8):
    def prepare(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)
            give_own_clock(node)

    with log_stage(prepare=prepare, datastore_persistence="aof_everysec") as stage:
        *others, absent = leader_first(stage.cluster)
        with at_level(others[0], "DC_QUORUM") as client:
            client.call("HSET", "h", "expiring", 1, "kept", 2)
            assert client.call("HEXPIRE", "h", 900, "FIELDS", 1, "expiring") == [1]
        stage.cluster.wait_equal()
        absent.stop()
        for node in others:
            set_clock(node, 3600)
        wait_for(lambda: all(stored(node, "HLEN", "h") == 1 for node in others), 30, "the early expiry")
        wait_for(lambda: all(isinstance(node.call("INCR", "n"), int) for node in others), 30, "a write")
        for node in others:
            set_clock(node, 0)
        wait_for(lambda: any("no replica is sure" in node.log() for node in others), 30, "the expiry to be accepted")
        absent.start()
        wait_for(lambda: stored(absent, "HKEYS", "h") == [b"kept"], 30, "the reload")
        assert b"expiring" in (absent.directory / "data" / "set-aside-conflicts").read_bytes()
