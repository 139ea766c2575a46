"""The wider simulator of recovery. `make accept TOPIC=log_seeds ARGS="--only disasters"` runs 5,000 seeds."""

import logging

import pytest

from tests.sim.log import foundings, mixed_levels, power_cuts, wrong_clocks
from tests.sim.log.disasters import problems_of
from tests.sim.log.mutants import RECOVERY_MUTANTS

SEEDS_AT_ONCE = 10
MUTANT_SEEDS = 300


@pytest.fixture(autouse=True)
def quiet():
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(one, marks=pytest.mark.slow) for one in range(SEEDS_AT_ONCE, 200, SEEDS_AT_ONCE))]
)
def test_no_disaster_destroys_what_a_replica_still_had(first):
    for seed in range(first, first + SEEDS_AT_ONCE):
        assert not (problems := problems_of(seed)), "\n".join([f"seed {seed}", *problems])


@pytest.mark.slow
@pytest.mark.parametrize("name", RECOVERY_MUTANTS)
def test_a_mutant_without_one_rule_of_recovery_is_caught(name):
    """A mutant that merely crashes proves nothing about the checks, and neither does a seed that fails without it."""
    mutant, faults = RECOVERY_MUTANTS[name]
    with mutant():
        runs = ((seed, problems_of(seed, faults)) for seed in range(MUTANT_SEEDS))
        caught = next((seed for seed, problems in runs if problems and not problems[0].startswith("Traceback")), None)
    assert caught is not None and not problems_of(caught, faults)


def test_a_majority_that_was_declared_lost_returns_with_old_disks_after_a_partition():
    assert not problems_of(2463)


def test_the_keys_of_a_replica_that_has_lost_its_entries_and_its_position_are_not_foreign():
    assert not problems_of(1670)


def test_no_fault_during_the_first_start_deletes_keys_from_before_the_log():
    assert {seed: problems for seed in range(120, 180) if (problems := foundings.problems_of(seed))} == {}


def test_no_power_failure_silently_deletes_a_renewed_key_that_a_datastore_has():
    assert {seed: problems for seed in range(60) if (problems := power_cuts.problems_of(seed))} == {}


def test_one_wrong_clock_costs_no_key_although_nodes_are_killed():
    assert {seed: problems for seed in range(60) if (problems := wrong_clocks.problems_of(seed))} == {}


@pytest.mark.parametrize("seed", [471, 579, 648])
def test_a_sync_saves_the_keys_that_a_wrong_clock_has_expired_at_the_other_replicas(seed):
    assert not foundings.problems_of(seed)


@pytest.mark.parametrize("seed", [1059, 1479, 1533, 1617])
def test_a_follower_saves_the_keys_from_before_the_log_that_a_checkpoint_or_a_reload_replaces(seed):
    assert not foundings.problems_of(seed)


def test_no_write_at_dc_one_is_lost_or_undoes_a_later_quorum_write():
    assert {seed: problems for seed in range(70, 80) if (problems := mixed_levels.problems_of(seed))} == {}
