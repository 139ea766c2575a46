"""Seeds of the disasters during a change, with several datacenters."""

import pytest

from tests.sim.log.move_disasters import MovingDisaster

SEEDS = {
    "a copied floor is only for the keys of its source": 82,
    "an unfinished fill meets keys from before a log": 415,
    "the successor of an interim leader doubts its clock too": 777,
    "a datastore returns to a state from before the cleanup": 914,
    "a clock is ahead while the replicas are frozen": 4805,
    "the source of a fill knows an origin only for other keys": 4983,
}


@pytest.mark.parametrize("seed", SEEDS.values(), ids=SEEDS)
def test_datacenters_survive_disasters_during_a_change(seed):
    assert MovingDisaster(seed, has_remote=True).go().problems == []
