"""An election after a restore draws its epoch at random."""

from random import Random
from types import SimpleNamespace

from dynomite_mp.replication.log.election import FENCE_EPOCHS, fencing_epoch

SHARD = SimpleNamespace(members=("a", "b", "c"))


def test_restores_of_one_backup_draw_from_many_epochs_that_no_other_member_has():
    drawn = [{fencing_epoch(SHARD, member, 7, nonce) for nonce in range(65_000)} for member in SHARD.members]
    assert len(set.union(*drawn)) == 3 * 65_000


def test_a_thousand_skips_use_less_than_a_quarter_of_the_epochs():
    epoch, rng = 0, Random(0)
    for _ in range(1000):
        before, epoch = epoch, fencing_epoch(SHARD, rng.choice(SHARD.members), epoch, rng.getrandbits(61))
        assert epoch >= before + FENCE_EPOCHS
    assert epoch < 1 << 22
