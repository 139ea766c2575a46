"""One fault after another under as many writes as the nodes take; after each load all replicas are equal.

    load:    |--- SET DEL HSET INCR LPUSH ZINCRBY, 20,000 keys a kind ---|--- nothing ---|
    fault:             | broken ... mended |                              ^ equal within EQUAL_S

Every fault comes at a random moment of its load, `--times` times, on three layouts, with all clients at one node and
spread over all. Then the datastores are compared. Anti-entropy is off, so only the log makes them equal.
INCR, LPUSH and ZINCRBY are counted as well: what was acknowledged is there, nothing is there twice.

    make accept TOPIC=full_load ARGS="--layout 1x3 --only kill-io,cut --times 3"
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Sequence
from pathlib import Path

from tests.kit.load.full_load import KEYS
from tests.kit.nodes import Node
from tests.kit.one_node import Findings
from tests.kit.scenarios.full_load import (
    CASES,
    Outcome,
    run,
    running_stage,
    victim_of,
)

TOPIC = "full_load"
TITLE = "one fault at a time under all writes that the nodes take"
SHORT = "--short --layout 1x3 2x2 --through all --keys 2000 --only cut,kill-node"
ALONE = True
LAYOUTS = ("1x3", "2x2", "3x2")
TIMES, SHORT_TIMES = 10, 1
SHOWN = 6


def faults_on(layout: str, options: argparse.Namespace, findings: Findings) -> None:
    rng = random.Random(f"{options.seed} {layout}")
    left = [(name, through) for name in options.only for through in options.through for _ in range(options.times)]
    while left:
        with running_stage(layout, "fill-disks" in options.only, io_workers=options.io_workers) as stage:
            while left:
                name, through = left.pop(0)
                if not stage.allows(CASES[name].fault):
                    print(f"{layout}: cannot be done here, left out: {name}", flush=True)
                    left = [line for line in left if line[0] != name]
                    continue
                asked = stage.cluster.nodes[:1] if through == "one" else stage.cluster.nodes
                outcome = run(stage, name, victim_of(stage, name, asked, rng), asked, rng, keys=options.keys)
                judge = findings.check if outcome.wrong or outcome.equal_s is None else findings.goal
                judge(outcome.is_good, f"{layout}, through {through}, {outcome.line()}")
                for text in details(outcome):
                    print(f"      {text}", flush=True)
                if not outcome.is_good:
                    if options.logs:
                        keep_logs(stage.cluster.nodes, Path(options.logs) / f"{layout}-{len(left)}")
                    break  # the next one begins with a new cluster


def keep_logs(nodes: Sequence[Node], folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for node in nodes:
        (folder / f"{node.host}.log").write_text(node.log())


def details(outcome: Outcome) -> list[str]:
    errors = [f"{count} x {text}" for text, count in outcome.tally.errors.most_common(SHOWN)]
    differences = [f"{key.decode()} {difference}" for key, difference in list(outcome.late.items())[:SHOWN]]
    return [*errors, *differences, *outcome.wrong[:SHOWN], *outcome.waiting]


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="full_load", description=TITLE)
    parser.add_argument("--short", action="store_true", help="each fault once, on the first layout")
    parser.add_argument("--layout", choices=list(LAYOUTS), nargs="+", help="default: all")
    parser.add_argument("--through", choices=("one", "all"), help="nodes that clients ask; default: both")
    parser.add_argument("--only", default=",".join(CASES), metavar="FAULT[,FAULT]", help=", ".join(CASES))
    parser.add_argument("--times", type=int, default=0, help=f"that each fault comes (default: {TIMES})")
    parser.add_argument("--keys", type=int, default=KEYS, help="of each kind")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--io-workers", type=int, default=1)
    parser.add_argument("--logs", metavar="FOLDER", help="where to keep those of nodes whose replicas differed")
    options = parser.parse_args(list(argv))
    options.only = options.only.split(",")
    if unknown := set(options.only) - CASES.keys():
        parser.error(f"no such fault: {', '.join(sorted(unknown))}")
    options.times = options.times or (SHORT_TIMES if options.short else TIMES)
    options.through = [options.through] if options.through else ["one", "all"]
    findings = Findings()
    for layout in options.layout or list(LAYOUTS)[: 1 if options.short else None]:
        faults_on(layout, options, findings)
    return findings.code
