"""`python -m tests.bench`: measure the node, or clusters of it, against the datastore, nutcracker and C Dynomite.

Contenders that this machine does not have are named and left out. Exit status 0; with --judge 1 when a goal is missed.
Ended early, by Ctrl-C or SIGTERM, it reports what it has.
DYNOMITE_MP_OTHER_TREE may name another checkout of this project, built: one more contender, to judge a change by.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from tests.bench import bullmq, celery_load, clusters, growth, kvrocks, measure, memcached, peers, report
from tests.bench.measure import Contender
from tests.bench.scenarios import SCENARIOS, Part, Scenario

TABLES = {"growth": growth.run, "kvrocks": kvrocks.run}
"""Scenarios with a table of their own."""


def contenders(scenario: Scenario) -> list[str]:
    """Their names; another tree is one only when it is named."""
    named = [peers.OTHER_TREE] if os.environ.get(peers.OTHER_TREE_VARIABLE) else []
    return [*scenario.peers[:1], *named, *scenario.peers[1:]]


def start(name: str, place: int, part: Part, directory: Path) -> Contender:
    """One contender; PeerMissingError when this machine does not have it."""
    if part.loads[0].is_memcached:
        return memcached.STARTERS[name](directory, 21000 + 500 * place)
    if part.loads[0].is_tls:
        return peers.start_with_tls(name, directory, 21000 + 500 * place)
    if part.layout is None:
        return peers.STARTERS[name](directory, 21000 + 500 * place)
    return clusters.STARTERS[name](directory, part.layout)


def run_part(
    scenario: Scenario, part: Part, start_number: int, rounds: range, quick: bool, only: set[str] | None,
    versions: dict[str, str], missing: dict[str, str], runs: list[measure.Round],
) -> None:  # fmt: skip
    """Start the contenders of a part, measure, stop them. What runs, what is missing, and what was measured is noted in
    the last three."""
    running: list[Contender] = []
    with tempfile.TemporaryDirectory(prefix="dmp-bench-") as directory:
        try:
            chosen = [name for name in contenders(scenario) if only is None or name in only]
            first = start_number % len(chosen)  # who starts first has other memory, and other cores
            for place, name in [*enumerate(chosen)][first:] + [*enumerate(chosen)][:first]:
                try:
                    running.append(start(name, place, part, Path(directory)))
                except peers.PeerMissingError as error:
                    if name not in missing:
                        print(f"{name:<12} left out: {error}")
                    missing[name] = str(error)
            for peer in running:
                if peer.name not in versions:
                    print(f"{peer.name:<12} {peer.version}")
                versions[peer.name] = peer.version
            if part.layout is not None:
                print(part.layout.name)
            measure.run_rounds(running, part.loads, rounds, quick, lambda text: print(text, flush=True), runs)
        finally:
            for peer in running:
                peer.stop()


def bench(
    scenario: Scenario, rounds: int, quick: bool, json_path: Path | None, only: set[str] | None = None, starts: int = 1
) -> dict[str, Any]:
    """Run a scenario, print its table and goals, save it; the saved document. Of the rounds each start of the
    contenders gets an equal part."""
    versions: dict[str, str] = {}
    missing: dict[str, str] = {}
    runs: list[measure.Round] = []
    each = -(-rounds // starts)
    try:
        for part in scenario.parts:
            for start_number, first in enumerate(range(0, rounds, each)):
                numbers = range(first, min(first + each, rounds))
                run_part(scenario, part, start_number, numbers, quick, only, versions, missing, runs)
    except KeyboardInterrupt:
        if not runs:
            raise
        print("ended early: this is what was measured until then")
    rows = measure.medians(runs)
    loads, names = [load.name for load in scenario.loads], contenders(scenario)
    rows.sort(key=lambda row: (loads.index(row.load), names.index(row.peer)))
    verdicts = report.judge(rows, scenario.goals)
    done = len({run.round for run in runs})
    print(f"\n{scenario.what}; medians of {done} interleaved rounds, {starts} starts\n{report.table(rows, runs)}\n")
    for line in (*report.change_lines(runs), report.noise_line(runs)):
        print(line)
    for verdict in verdicts:
        if verdict.met is not None:
            print(verdict.line())
    found = report.document(scenario, versions, missing, runs, rows, verdicts)
    print(f"saved in {report.save(found, json_path)}")
    return found


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--starts",
        type=int,
        default=1,
        help="start the contenders anew so often on the way: each start has a speed of its own",
    )
    parser.add_argument("--quick", action="store_true", help="a fifth of the requests")
    parser.add_argument("--scenario", choices=sorted([*SCENARIOS, *TABLES]), default="single")
    parser.add_argument("--only", help="contenders to run, comma separated: " + ", ".join(peers.STARTERS))
    parser.add_argument("--loads", default="", metavar="PATTERN", help="only those whose names have a match")
    parser.add_argument("--json", type=Path, metavar="FILE", help="where to save (default: bench-results/)")
    parser.add_argument("--judge", action="store_true", help="exit with 1 when a goal is missed")
    options = parser.parse_args(argv)
    if options.scenario in TABLES:
        return TABLES[options.scenario](options.loads)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    only = set(options.only.split(",")) if options.only else None
    scenario = SCENARIOS[options.scenario].with_loads(options.loads)
    if any(load.name == bullmq.LINE for load in scenario.loads) and not bullmq.install():
        print(f"{bullmq.LINE} is left out: it needs Node.js and npm")
        scenario = scenario.with_loads(f"^(?!{bullmq.LINE})")
    if any(load.name == celery_load.LINE for load in scenario.loads):
        celery_load.install()
    found = bench(scenario, options.rounds, options.quick, options.json, only, options.starts)
    missed = any(goal["met"] is False for goal in found["goals"])
    return 1 if options.judge and missed else 0


if __name__ == "__main__":
    sys.exit(main())
