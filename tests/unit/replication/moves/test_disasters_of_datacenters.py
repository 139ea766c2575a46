"""Seeds of the disasters during a change, with several datacenters."""

import pytest

from tests.sim.log.move_disasters import MovingDisaster

SEEDS = {
    "a copied floor is only for the keys of its source": 82,
    "an interrupted sync of an old copy meets a source that has lost its keys": 378,
    "an unfinished fill meets keys from before a log": 415,
    "the successor of an interim leader doubts its clock too": 777,
    "a datastore returns to a state from before the cleanup": 914,
    "only the log has lost an entry that another datacenter has": 1430,
    "a remote shard has replaced a part of a restored one's keys": 1433,
    "a slow command is part of a pipeline": 2004,
    "the source of a finished copy begins another log": 2037,
    "an entry would overtake the writes of its sender's former origin": 2123,
    "datastores return to a state after a pause without a switch": 2267,
    "the only source of a full sync loses its datastore": 3067,
    "a shard has renamed a key before its fill": 3353,
    "a clock is ahead while the replicas are frozen": 4805,
    "the source of a fill knows an origin only for other keys": 4983,
    "a node loses its map in the pause, takes writes, and is removed": 471,
    "an unfinished full sync and its source are rolled back": 2654,
    "a position has a flipped bit when the operator chooses": 2747,
    "a write from before a node knew the map meets a later deletion that the table has lost": 3255,
    "all datacenters have lost their positions, and two have only a part of their keys": 3330,
    "a trimmed log has lost its terms": 1000,
    "all voters are restored to the pause while the new node is away": 3063,
    "an empty leader is elected before it hears the source of its fill": 4739,
    "two empty datacenters wait for each other, and one has a partly synced follower": 2169,
    "only a checkpoint has a write, and a copy of all keys meets a later one": 4148,
    "a restored replica has the prepared id of a log that has begun under another": 4686,
    "a shard loses its position during its fill, and all other machines are lost": 3679,
    "a node is restored to the moment after it has found its datastore outdated": 4521,
    "a leader with unmerged writes loses its log, and starts it anew before its origin has begun": 530,
    "new disks take writes with a time from before the switch": 4215,
    "a receiver restarts between the first two parts of a frame": 4742,
    "a restored replica has the prepared id of a log that a whole replica has begun under another": 1732,
    "a removed node takes writes on a new disk, with a time from before the switch": 2656,
    "a merged request hangs a datastore after the last round of faults": 3528,
    "the side that an operator gives up has an older write with a later time": 1721,
}


@pytest.mark.parametrize("seed", SEEDS.values(), ids=SEEDS)
def test_datacenters_survive_disasters_during_a_change(seed):
    assert MovingDisaster(seed, has_remote=True).go().problems == []
