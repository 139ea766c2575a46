"""A majority is rolled back without `recover --restored`, and elects a leader for an epoch that it has forgotten."""

from unittest import mock

import pytest

from dynomite_mp.protocol.log.messages import FetchEntries
from dynomite_mp.replication.log.checksums import sealed
from dynomite_mp.replication.log.missing_entries import MissingEntries
from tests.sim.log.runs import ask, differences, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored

QUORUM = {"level": "DC_QUORUM"}


def with_two_histories(new_writes):
    """Return the world, the majority, and the stopped replica with the first history of epoch 2."""
    world = started()
    *majority, third = leader_first(world)
    snapshots = [(one.store.snapshot(), one.files()) for one in majority]
    majority[0].kill()
    for _ in range(3):
        ask(third, "INCR", "first", **QUORUM)
    for machine in majority[1], third:
        machine.kill()
    world.run(0.1)
    for machine, (keys, disks) in zip(majority, snapshots, strict=True):
        machine.store.keys, machine.disks = keys, disks
        machine.start()
    for _ in range(new_writes):
        ask(majority[0], "INCR", "second", **QUORUM)
    assert replica_of(majority[0]).copy.log.term == 2
    return world, majority, third


@pytest.mark.parametrize("new_writes", [1, 3, 6])
def test_the_other_replica_takes_the_new_history_and_saves_its_own(new_writes):
    world, _, third = with_two_histories(new_writes)
    third.start()
    assert replica_of(third).copy.log.term == 2
    settle(world)
    assert differences(world) == [] and stored(third, "second") == b"%d" % new_writes
    assert replica_of(third).copy.ballot.has_lost_writes
    assert [len(writes) for writes in third.lost_writes.values()] == [3]


def test_the_replicas_end_equal_if_the_first_history_wins_a_later_election():
    world, majority, _ = with_two_histories(1)
    for machine in majority:
        machine.kill()
    world.run(0.1)
    world.start()
    settle(world)
    assert differences(world) == [] and stored(majority[0], "first") == b"3"


def test_no_replica_supplies_entries_for_the_other_history():
    _, (asking, _), third = with_two_histories(1)
    third.start()
    own, other = replica_of(asking).copy, replica_of(third).copy
    env = mock.Mock(**{"bulk.is_sending.return_value": False})
    for copy in own, other:
        MissingEntries(env, other).on_fetch(asking.member, FetchEntries((2, own.log.last), 0, copy.log.epoch_ids))
        assert bool(env.send.call_args.args[-1].entries) == (copy is other)


def test_a_log_without_ids_matches_and_takes_those_of_its_leader():
    """Release 0.3.0 stored only the terms."""
    world = started()
    leader, follower, _ = leader_first(world)
    ask(leader, "SET", "k", "v", **QUORUM)
    settle(world)
    terms = replica_of(follower).copy.log.terms
    follower.kill()
    follower.disks[world.shards[0].name].files["terms"] = sealed(terms)
    for _ in range(2):
        follower.start()
        known = replica_of(follower).copy.log.epoch_ids
        settle(world)
        follower.kill()
    assert known and known == replica_of(leader).copy.log.epoch_ids
    assert not (world.counts["log_rollbacks"] or world.counts["log_full_syncs"])
