"""The work of a hand-over grows with its writes, also if the leader's history does not fit into memory."""

from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.workers.io.log.scratch import ScratchFile
from tests.sim.log.runs import ask, differences, partition, started
from tests.sim.log.scripts import leader_first, stored


def test_increments_and_pushes_do_not_read_their_keys_histories(monkeypatch):
    notes, page = [], ScratchFile.page
    monkeypatch.setattr(ScratchFile, "page", lambda *arguments: notes.extend(found := page(*arguments)) or found)
    world = started(limits=Limits(history_bytes=3000))
    majority, _, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    for machine in (majority, minority) * 20:
        ask(machine, "INCR", "count")
        ask(machine, "RPUSH", "list", "element")
    heal()
    assert world.run(30, world.is_settled) and differences(world) == []
    assert stored(majority, "count") == b"40" and len(stored(majority, "list")) == 40
    assert notes == []
