"""The simulator of several datacenters. `make accept TOPIC=log_seeds ARGS="--only outages"` runs 5,000 seeds."""

import logging

import pytest

from tests.sim.log import expiring_fields, overflows
from tests.sim.log.mutants import DATACENTER_MUTANTS
from tests.sim.log.outages import OverlappingOutage, problems_of
from tests.sim.log.survival import Key

SEEDS_AT_ONCE = 4
MUTANT_SEEDS = 100


@pytest.fixture(autouse=True)
def quiet():
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(one, marks=pytest.mark.slow) for one in range(SEEDS_AT_ONCE, 24, SEEDS_AT_ONCE))]
)
def test_datacenters_end_equal_and_keep_the_writes_without_a_conflict(first):
    for seed in range(first, first + SEEDS_AT_ONCE):
        assert not (problems := problems_of(seed)), "\n".join([f"seed {seed}", *problems])


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(77, id="a source has lost the marks of a published value"),
        pytest.param(110, id="a value with a skipped write has a copied floor"),
        pytest.param(144, id="a copied floor reaches a third datacenter"),
        pytest.param(216, id="a copied floor hides a deletion"),
        pytest.param(224, id="a catch-up passes over a request for a value"),
    ],
)
def test_writes_survive_overlapping_faults(seed):
    faults = "lost_logs", "datacenter", "two_datacenters", "restored"
    assert not (problems := problems_of(seed, faults, 3, OverlappingOutage)), "\n".join(problems)


@pytest.mark.slow
def test_no_key_is_deferred_to_a_source_that_waits_for_the_end_of_the_catch_up():
    assert not (problems := problems_of(2083)), "\n".join(problems)


@pytest.mark.slow
def test_an_earlier_value_ends_no_request_that_a_catch_up_passes_over():
    assert not (problems := problems_of(2121)), "\n".join(problems)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATACENTER_MUTANTS)
def test_a_mutant_without_one_rule_between_datacenters_is_caught(name):
    """A mutant that merely crashes proves nothing about the checks, and neither does a seed that fails without it."""
    mutant, *plan = DATACENTER_MUTANTS[name]
    with mutant():
        runs = ((seed, problems_of(seed, *plan)) for seed in range(MUTANT_SEEDS))
        caught = next((seed for seed, problems in runs if problems and not problems[0].startswith("Traceback")), None)
    assert caught is not None and not problems_of(caught, *plan)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(368, id="both sides have only a floor in a key's marks"),
        pytest.param(1277, id="the chosen side meets a shard whose keys are being replaced"),
        pytest.param(113, id="a window on disk omits the last writes of a sent value"),
        pytest.param(1046, id="a source has lost the marks of an unfinished catch-up", marks=pytest.mark.slow),
        pytest.param(1710, id="a whole value has brought a skipped write", marks=pytest.mark.slow),
        *(pytest.param(one, marks=pytest.mark.slow) for one in (165, 200, *range(16, 26))),
    ],
)
def test_keys_that_one_side_writes_during_overflows_and_catch_ups_end_exact(seed):
    assert not (problems := overflows.problems_of(seed)), "\n".join(problems)


@pytest.mark.parametrize(
    "seed",
    [
        *range(8),
        pytest.param(2350, id="the check of a renewed hash follows another key's whole value"),
        pytest.param(2394, id="the check of a counter follows another key's whole value"),
        pytest.param(32, id="a request for a value goes round three datacenters"),
        pytest.param(49, id="a renewed key waits for a datacenter where it has expired"),
        pytest.param(4765, id="a skipped write arrives after a later one"),
    ],
)
def test_datacenters_keep_their_writes_if_deadlines_are_as_short_as_the_delay(seed):
    assert not (problems := expiring_fields.problems_of(seed)), "\n".join(problems)


def test_no_write_is_repeated_on_a_checkpointed_value_from_an_unfinished_catch_up():
    assert not problems_of(458)


def test_a_value_that_a_fill_has_sent_and_then_replaced_is_sent_again():
    assert not problems_of(213)


def test_a_key_whose_history_is_too_long_to_load_has_no_conflict_with_a_copied_value():
    """The restored shard has only merged the key's writes, and the source no longer knows which keys have changed."""
    assert not problems_of(182, ("rolled_back", "rolled_back", "term", "kill", "datacenter"), 3, OverlappingOutage)


def test_a_write_survives_if_two_datacenters_are_rolled_back_while_the_third_is_stopped():
    assert not problems_of(985)


def test_no_shard_sends_a_copied_value_that_waits_for_a_result_from_an_absent_datacenter():
    faults = "rolled_back", "rolled_back", "power", "restored", "datacenter"
    assert not problems_of(3070, faults, 3, OverlappingOutage)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(598, id="the majority repeats an epoch"),
        pytest.param(396, id="the majority wins without the only replica that has a write"),
        pytest.param(111, id="a held write arrives after the last copy of the one before it is lost"),
    ],
)
def test_an_unnoticed_rollback_loses_only_what_the_manual_names(seed):
    assert not (problems := problems_of(seed)), "\n".join(problems)


def test_the_value_of_a_minority_is_excused_only_after_an_unnoticed_rollback_and_a_report():
    key, held = Key(b"s", [None, b"1", b"2", b"3"], least=3), {("dc1", 2): [b"2", b"2", b"3"]}
    key.excuse(held)
    assert not key.allows(b"2", {"dc1"})
    key.rolled_back.add("dc1")
    key.excuse(held | {("dc2", 1): [b"3"]})
    assert not key.allows(b"2", {"dc1"})
    key.excuse(held)
    assert key.allows(b"2", {"dc1"}) and not key.allows(b"2", {"dc2"}) and not key.allows(b"1", {"dc1"})


def test_a_list_may_skip_only_an_element_that_no_replica_has():
    key = Key(b"l", [None, [1], [1, 2], [1, 2, 3]], least=3)
    key.excuse({("dc1", 1): [[1, 2]]})
    assert not key.allows([1, 3], ())
    key.least = 3
    key.excuse({("dc1", 1): [[1]]})
    assert key.allows([1, 3], ()) and not key.allows([2, 3], ()) and not key.allows([1, 3, 2], ())
