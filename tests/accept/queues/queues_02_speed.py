"""Clients of all nodes get nearly the calls a second that the same number of clients gets at one node alone.

    turn 1    clients 1 to 12 -> node 1                 turn 3    clients 1 to 12 -> node 2
    turn 2    clients 1 to 12 -> node 1, 2, 3, 1...     turn 4    clients 1 to 12 -> node 1, 2, 3, 1...

Both ways take short turns at the same cluster, one call at a time for each client, and their medians are compared:
calls a second at least half, p99 at most three times. What else the machine does meets both. Each of `CALLS` runs on
every one of `LAYOUTS`.

    make accept TOPIC=queues_02_speed ARGS="--only two-io-workers --seconds 2"
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import Any

from tests.kit.cluster import Layout, running_cluster, targets
from tests.kit.load.crowd import Address
from tests.kit.one_node import Findings
from tests.kit.scenarios.queue_speed import (
    CALLS,
    Words,
    take_turn,
)

TOPIC = "queues"
TITLE = "2: clients of all nodes get half the calls a second of one node alone, or more, and p99 at most 3 times"
CALLS_SHARE = 0.5
P99_TIMES = 3.0
ROUNDS, ROUNDS_SHORT = 5, 3
TURN_S, TURN_SHORT_S = 1.0, 0.5
LAYOUTS: Mapping[str, tuple[Layout, dict[str, Any]]] = {
    "racks-of-one": ({"dc1": {"rack1": "o", "rack2": "o", "rack3": "o"}}, {}),
    "racks-of-two": ({"dc1": {"rack1": "oo", "rack2": "oo", "rack3": "oo"}}, {}),
    "two-io-workers": ({"dc1": {"rack1": "o", "rack2": "o", "rack3": "o"}}, {"io_workers": 2}),
}


def main(argv: Sequence[str]) -> int:
    chosen = options(argv)
    findings = Findings()
    for name in chosen.only:
        layout, conf = LAYOUTS[name]
        with running_cluster(layout, **conf) as cluster:
            for call in CALLS:
                compare(f"{name}, {call}", CALLS[call], targets(cluster.nodes), chosen, findings)
    return findings.code


def options(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make accept TOPIC=queues_02_speed ARGS=", description=TITLE)
    parser.add_argument("--short", action="store_true", help="fewer and shorter turns")
    parser.add_argument("--seconds", type=float, default=TURN_S, help="of a turn")
    parser.add_argument("--only", choices=LAYOUTS, nargs="+", default=list(LAYOUTS))
    chosen = parser.parse_args(list(argv))
    chosen.rounds = ROUNDS_SHORT if chosen.short else ROUNDS
    chosen.seconds = TURN_SHORT_S if chosen.short else chosen.seconds
    return chosen


def compare(
    name: str, words_of: Callable[[int, str], Words], nodes: Sequence[Address], chosen: argparse.Namespace,
    findings: Findings,
) -> None:  # fmt: skip
    alone, together = [], []
    for number in range(chosen.rounds):
        alone.append(take_turn(words_of, [nodes[number % len(nodes)]], chosen.seconds, f"{number}a"))
        together.append(take_turn(words_of, nodes, chosen.seconds, f"{number}t"))
    errors = sum((turn.errors for turn in (*alone, *together)), Counter[str]())
    one, every = (
        [median(getattr(turn, figure) for turn in turns) for figure in ("calls_s", "p50_ms", "p99_ms")]
        for turns in (alone, together)
    )
    findings.check(
        every[0] >= CALLS_SHARE * one[0] and every[2] <= P99_TIMES * one[2] and not errors,
        f"{name}: {text(every)} at all nodes; {text(one)} at one; {every[0] / one[0]:.2f} of the calls, "
        f"{every[2] / one[2]:.1f} times the p99, {errors.total()} errors",
    )
    for error, count in errors.most_common(3):
        print(f"        {count} x {error}")


def text(figures: Sequence[float]) -> str:
    return "{:.0f}/s, p50 {:.2f} ms, p99 {:.2f} ms".format(*figures)


if __name__ == "__main__":
    raise SystemExit(main([]))
