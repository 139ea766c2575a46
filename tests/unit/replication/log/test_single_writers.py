"""A key that only one datacenter writes ends as on a single server, in the simulator."""

import pytest

from tests.sim.log.single_writers import SingleWriters, problems_of

CASES = {
    "a waiting key is not returned to its only writer": 36,
    "a copied value that waits for its supplier is incomplete": 123,
    "a key that was emptied and created again outlives its former deadline": 340,
    "a kept renewal still waits for the supplier": 416,
    "a kept renewal does not undo the writes of an unreachable datacenter": 738,
    "the receiver loses its log before it has that key": 1362,
}


@pytest.mark.parametrize("seed", CASES.values(), ids=CASES)
def test_a_key_survives_its_expiry_in_other_datacenters(seed):
    assert SingleWriters(seed).run() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_keys_without_a_conflict_end_as_on_a_single_server(seed):
    assert problems_of(seed) == []
