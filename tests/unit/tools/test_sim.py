"""The simulator finds nothing wrong in some seeds of every scenario, and something in its mutants."""

import pytest

from tests.sim import __main__ as command
from tests.sim.catalogue import OF_NODES, SCENARIOS
from tests.sim.mutants import MUTANTS
from tests.sim.nodes.scenarios import SCENARIOS as NODE_SCENARIOS

GOSSIP_SEEDS = 3
REQUEST_SEEDS = 3  # of scenarios without load
MUTANT_SEEDS = 60
OF_GOSSIP = [name for name in SCENARIOS if name not in OF_NODES and name != "large"]
QUICK_MUTANTS = ("no_refute", "place_by_force", "silent_leave", "missed_is_lost", "stays_empty", "starting_is_equal")
"""Some seconds of processor time; tests.accept.models.sim_seeds looks for all of them, with more seeds."""


@pytest.mark.parametrize("scenario", OF_GOSSIP)
def test_scenario_of_gossip(scenario):
    failed = [str(report) for seed in range(GOSSIP_SEEDS) if (report := SCENARIOS[scenario](seed)).complaints]
    assert not failed, "\n".join(failed) + f"\nagain: python -m tests.sim --scenario {scenario} --seed N"


@pytest.mark.parametrize("scenario", OF_NODES)
def test_scenario_of_nodes(scenario):
    clients = NODE_SCENARIOS[scenario].clients + NODE_SCENARIOS[scenario].tellers
    for seed in range(1 if clients else REQUEST_SEEDS):
        report = SCENARIOS[scenario](seed)
        assert not report.complaints, f"{report}\nagain: python -m tests.sim --scenario {scenario} --seed {seed}"
        assert report.answered > 100 if clients else any(" answered " in line for line in report.lines)


@pytest.mark.parametrize("seed", [3, 6, 8])
def test_a_lead_that_has_just_started_does_not_publish_what_old_writes_make_of_a_key(seed):
    """3 and 8: writes that wait behind the key's copy are skipped. 6: an overwrite comes behind newer ones."""
    report = SCENARIOS["old-writes-meet-a-new-start"](seed)
    assert not report.complaints, str(report)


def test_a_seed_is_a_run():
    first, second = (SCENARIOS["storm"](11) for _ in range(2))
    assert first.cluster is not None and second.cluster is not None
    assert first.cluster.history == second.cluster.history
    assert first.datagrams == second.datagrams > 0
    other = SCENARIOS["storm"](12)
    assert other.datagrams != first.datagrams


def test_a_seed_is_a_run_of_nodes():
    first, second, other = (SCENARIOS["process-killed"](seed) for seed in (5, 5, 6))
    assert first.lines == second.lines != other.lines


@pytest.mark.parametrize("name", QUICK_MUTANTS)
def test_mutant_is_caught(name):
    mutant = MUTANTS[name]
    with mutant.applied():
        caught = any(
            SCENARIOS[scenario](seed).complaints for seed in range(MUTANT_SEEDS) for scenario in mutant.scenarios
        )
    assert caught, f"{MUTANT_SEEDS} seeds did not notice: {mutant.what}"


def test_the_command_prints_a_line_per_failure_and_returns_1(capsys):
    assert command.main(["--scenario", "intruder", "--seeds", "2"]) == 0
    assert "2 runs, 0 failed" in capsys.readouterr().out
    assert command.main(["--scenario", "intruder", "--seeds", "2", "--mutant", "place_by_force"]) == 1
    out = capsys.readouterr().out
    assert "FAILED intruder seed 0" in out and "2 failed" in out
    assert command.main(["--scenario", "calm", "--seed", "3"]) == 0
    assert "ANNOUNCED" in capsys.readouterr().out
