"""Three datacenters are partitioned in turn, and no log overflows. In the simulator."""

import pytest

from tests.sim.log.rolling_partitions import problems_of

CASES = {
    "the source is about to get the writes of a copied value as entries": 1,
    "a value is ignored in the transaction that sends the key's own": 327,
    "a write overtakes the creation of its key": 433,
}


@pytest.mark.parametrize("seed", CASES.values(), ids=CASES)
def test_every_write_counts_once(seed):
    assert problems_of(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [7, 23, 80, 199, 225, 247])
def test_every_write_counts_once_in_more_runs(seed):
    assert problems_of(seed) == []
