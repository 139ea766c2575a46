"""A steady load through one coordinator while another node or a datastore is killed or paused."""

from __future__ import annotations

import contextlib
import random
import time
from dataclasses import dataclass
from typing import Any

from tests.kit import faults
from tests.kit.cluster import target
from tests.kit.faults import FAULTS, Stage
from tests.kit.load.steady import SteadyLoad, SteadyPlan, SteadyResult

WARM_S = 2.0
KILL_GAP_S, STOP_GAP_S = 0.3, 1.0
LOADED_SHARE = 0.97  # of what is offered must have been acknowledged, else nothing has been measured
COORDINATOR, OWNER, OTHER_RACK = 0, 1, 3  # places in the cluster


@dataclass(frozen=True)
class Case:
    """A fault of the catalogue, its victim, and how long the clients may get no reply."""

    name: str
    fault: str
    gap_s: float
    place: int = OWNER


CASES = (
    Case("owner killed", "kill-node", KILL_GAP_S),
    Case("owner's datastore killed", "kill-datastore", KILL_GAP_S),
    Case("owner stopped", "pause-node", STOP_GAP_S),
    Case("owner's datastore stopped", "pause-datastore", STOP_GAP_S),
    Case("coordinator's datastore killed", "kill-datastore", KILL_GAP_S, COORDINATOR),
    Case("coordinator's datastore stopped", "pause-datastore", STOP_GAP_S, COORDINATOR),
    Case("other rack's node killed", "kill-node", KILL_GAP_S, OTHER_RACK),
    Case("other rack's node stopped", "pause-node", STOP_GAP_S, OTHER_RACK),
)


def running_stage(**conf: Any) -> contextlib.AbstractContextManager[Stage]:
    """Two racks of two nodes with external datastores."""
    return faults.running_stage({"dc1": {"a": "oo", "b": "oo"}}, external_stores=True, **conf)


@dataclass
class Report:
    """What the clients saw; times are seconds since the start of the load."""

    case: Case
    result: SteadyResult
    broken_at: float
    healed_at: float
    rate_per_s: float

    @property
    def reached_per_s(self) -> float:
        """Operations acknowledged, on average of the whole load: what an outage delays is made up for after it."""
        return self.result.acknowledged / self.result.seconds

    @property
    def errors(self) -> int:
        return len(self.result.errors_between(self.broken_at, self.result.seconds + 10))

    @property
    def gap(self) -> tuple[float, float]:
        return self.result.longest_gap_s(self.broken_at, self.result.seconds)

    def wrong_before_return(self) -> list[str]:
        return [str(wrong) for wrong in self.result.wrong if wrong.at_s < self.healed_at]

    def is_good(self) -> bool:
        early = self.result.errors_between(0, self.broken_at)
        is_loaded = self.reached_per_s >= LOADED_SHARE * self.rate_per_s
        wrong = self.errors or early or self.wrong_before_return()
        return is_loaded and not wrong and self.gap[0] <= self.case.gap_s

    def details(self) -> list[str]:
        """What went wrong, a line each; no line when nothing did."""
        return [line for line in (self.result.error_table(), *self.wrong_before_return()[:5]) if line]

    def line(self) -> str:
        gap, began = self.gap
        after = len(self.result.wrong) - len(self.wrong_before_return())
        where = "outage" if began < self.healed_at else "return"
        return (
            f"{self.errors} client errors, longest gap {gap * 1000:.0f} ms ({began - self.broken_at:+.3f} s after the "
            f"fault, in the {where}; at most {self.case.gap_s * 1000:.0f}); {len(self.wrong_before_return())} wrong "
            f"replies in the outage, {after} from the stale copy after it; {self.reached_per_s:.0f} a second of "
            f"{self.rate_per_s:.0f} offered; {self.result.line()}"
        )


def run(
    stage: Stage, case: Case, rate_per_s: float, outage_s: float, *, warm_s: float = WARM_S, after_s: float = 5.0
) -> Report:
    """The load, the fault, its end, and a while after."""
    plan = SteadyPlan((target(stage.cluster.nodes[COORDINATOR]),), rate_per_s=rate_per_s, read_share=0.8)
    victim = stage.cluster.nodes[case.place]
    with SteadyLoad(plan) as load:
        time.sleep(warm_s)
        broken_at = load.mark("fault")
        strike = FAULTS[case.fault](stage, victim, random.Random(0))
        time.sleep(max(0.0, broken_at + outage_s - load.now_s()))
        healed_at = load.mark("healed")
        strike.heal()
        time.sleep(after_s)
    return Report(case, load.result, broken_at, healed_at, rate_per_s)
