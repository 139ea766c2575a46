"""Takes one replica away under writes, and checks that it has every acknowledged write after it returns."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.kit import faults
from tests.kit.cluster import Layout, target
from tests.kit.faults import FAULTS, Stage
from tests.kit.load.steady import SteadyLoad, SteadyPlan
from tests.kit.nodes import CLIENT_PORT, STORE_PORT, Node, Resp, wait_for

LAYOUT = {"dc1": {"a": "o", "b": "o", "c": "o"}}
WARM_S = 2.0
BACK_S = 3.0  # after the first PONG everything is to be there
LONG_BACK_S = 60.0
GIVE_UP_S = 10.0  # and twice the outage


def kill_replication(coordinator: Node) -> None:
    """Its successor has to take up what is in the log and in the rings."""
    pid = coordinator.pid_of("replication")
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: coordinator.pid_of("replication") not in (0, pid), 10, "another replication process")


def restart(coordinator: Node) -> None:
    coordinator.stop()
    coordinator.start(wait=False)


@dataclass(frozen=True)
class Outage:
    """A fault of the catalogue hits the last node; `meanwhile` is applied to the first, which is the coordinator."""

    name: str
    fault: str
    meanwhile: Callable[[Node], None] | None = None
    seconds: float = 5.0
    loses_coordinator: bool = False  # then its clients see errors, which are not counted


OUTAGES = (
    Outage("killed", "kill-node"),
    Outage("stopped", "pause-node"),
    Outage("cut off", "partition"),
    Outage("killed, replication process of the coordinator killed meanwhile", "kill-node", kill_replication),
    Outage("killed, coordinator restarted meanwhile", "kill-node", restart, loses_coordinator=True),
    Outage("killed for a minute", "kill-node", seconds=60.0),
    Outage("cut off for a minute", "partition", seconds=60.0),
)


@dataclass
class Report:
    outage: Outage
    line: str
    problems: list[str]
    took_s: float
    errors: int
    table: str
    acknowledged: int

    def is_good(self) -> bool:
        limit_s = LONG_BACK_S if self.outage.seconds > 10 else BACK_S
        return not self.problems and self.took_s <= limit_s and (self.outage.loses_coordinator or not self.errors)


def running_stage(layout: Layout = LAYOUT, **conf: Any) -> contextlib.AbstractContextManager[Stage]:
    """The datastores are external, so that a fault hits the node alone."""
    return faults.running_stage(layout, external_stores=True, **conf)


def run(stage: Stage, outage: Outage, rate_per_s: float, seconds: float, warm_s: float = WARM_S) -> Report:
    """The load, the outage, the return, and the time until the victim's datastore holds what was acknowledged."""
    coordinator, victim = stage.cluster.nodes[0], stage.cluster.nodes[-1]
    plan = SteadyPlan((target(coordinator),), rate_per_s=rate_per_s, read_share=0.0)
    with SteadyLoad(plan) as load:
        time.sleep(warm_s)
        broken_at = load.mark("broken")
        strike = FAULTS[outage.fault](stage, victim, random.Random(0))
        time.sleep(seconds / 3)
        if outage.meanwhile:
            outage.meanwhile(coordinator)
        time.sleep(max(0.0, broken_at + seconds - load.now_s()))
        strike.heal()
        wait_for(lambda: answers(victim), 30, "the first PONG")
        back = time.monotonic()
        time.sleep(1.0)
    store = (victim.host, STORE_PORT)
    while True:
        problems = load.verify(store)
        took_s = time.monotonic() - back
        if not problems or took_s > GIVE_UP_S + 2 * seconds:
            break
        time.sleep(0.1)
    problems += [text for node in stage.others(victim) for text in load.verify((node.host, STORE_PORT))]
    line = (
        f"{outage.name} for {seconds:g} s: {len(load.result.errors)} client errors, {len(problems)} keys not as "
        f"acknowledged, all there {took_s:.2f} s after the first PONG; {load.result.line()}"
    )
    return Report(
        outage, line, problems, took_s, len(load.result.errors), load.result.error_table(), load.result.acknowledged
    )


def answers(node: Node) -> bool:
    with Resp(node.host, CLIENT_PORT) as client:
        return bool(client.call("PING") == b"PONG")
