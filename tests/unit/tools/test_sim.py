"""The simulator finds nothing wrong in some seeds of every scenario, and something in its mutants."""

import pytest

from tests.sim import __main__ as command
from tests.sim.mutants import MUTANTS
from tests.sim.scenarios import SCENARIOS

GOSSIP_SEEDS = 3
MUTANT_SEEDS = 200
OF_GOSSIP = [name for name in SCENARIOS if name != "large"]
QUICK_MUTANTS = ("no_refute", "place_by_force", "silent_leave")
"""These take a few seconds. `make mutants` runs the others."""


@pytest.mark.parametrize("scenario", OF_GOSSIP)
def test_scenario_of_gossip(scenario):
    failed = [str(report) for seed in range(GOSSIP_SEEDS) if (report := SCENARIOS[scenario](seed)).complaints]
    assert not failed, "\n".join(failed) + f"\nagain: python -m tests.sim --scenario {scenario} --seed N"


def test_a_seed_is_a_run():
    first, second = (SCENARIOS["storm"](11) for _ in range(2))
    assert first.cluster is not None and second.cluster is not None
    assert first.cluster.history == second.cluster.history
    assert first.datagrams == second.datagrams > 0
    other = SCENARIOS["storm"](12)
    assert other.datagrams != first.datagrams


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK_MUTANTS else pytest.mark.slow) for name in MUTANTS]
)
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
