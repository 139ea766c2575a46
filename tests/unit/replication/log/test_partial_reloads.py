"""A follower catches up although a large value expires sooner than it can travel."""

import pytest

from dynomite_mp.replication.log import partial_reloads
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, differences, send, started
from tests.sim.log.scripts import leader_first, stored

VALUE = "x" * 200_000


@pytest.mark.parametrize("event", ["none", "restart", "replacement"])
def test_a_renewed_value_is_not_reloaded_for_ever(monkeypatch, event):
    def renew():
        send(leader, (b"PEXPIRE", key, b"400"), "DC_QUORUM", lambda *_: None)
        world.at(50_000, renew)

    monkeypatch.setattr(partial_reloads, "PAGE_BYTES", 1000)
    world = started(limits=Limits(part_bytes=1024))
    leader, late, _ = leader_first(world)
    assert ask(leader, "SET", "k", VALUE, "PX", 400, level="DC_QUORUM") == b"OK"
    key = b"k"
    renew()
    late.pause(True)
    world.run(0.45)
    world.local_bytes_per_s = 300_000
    late.pause(False)
    if event == "replacement":
        assert world.run(10, lambda: world.counts["log_reloaded_keys"])
        world.run(0.2)
        key = b"other"
        for command in "DEL k", "RPUSH k x", "PEXPIRE k 20000":
            ask(leader, *command.split(), level="DC_QUORUM")
        world.run(3)
        assert not differences(world)
        return
    if event == "restart":
        (replica,) = late.node.replicas.values()
        assert world.run(10, lambda: replica.copy.partial.fields, every_us=0)
        late.kill()
        late.start()
    world.run(6)
    assert world.run(5, lambda: all(late.readable.values()) and not differences(world))
    assert stored(late, "k") == VALUE.encode()
    assert 3 <= world.counts["log_reloaded_keys"] <= 5
