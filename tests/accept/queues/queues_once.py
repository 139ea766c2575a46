"""Queues, locks and ids used by clients of three nodes at once, at full speed, without any fault: all of it is exact.

    list, lists         LPUSH and RPOP, on one list and on twenty; so are the others
    set, sets           SADD and SPOP
    zset, zsets         ZADD and ZPOPMIN
    stream, streams     XADD, XREADGROUP and XACK
    work, works         LPUSH, RPOPLPUSH to a list of what is being done, and LREM from it
    lock, locks         SET NX PX with a token, a call while it is held, and a script that deletes what has the token
    id                  INCR

Each line runs with pipelines of 50 (`list/50`) and with one call at a time (`list/1`), locks only so. It holds when
each job came out once, no answer was an error, and two seconds after the last answer all datastores held the same. A
lock holds when no two clients ever had it, an id when nobody else was given it and none was left out.

All of it takes half an hour on two cores, mostly for what is not pipelined; `--short` some seconds.

    make accept TOPIC=queues_once ARGS="--only list/1,lists --jobs 100000"
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence

from tests.kit.cluster import Cluster, running_cluster, targets
from tests.kit.load.queue_lines import LINES
from tests.kit.load.queue_parts import Line, replica_problems, run_line
from tests.kit.one_node import Findings

TOPIC = "queues"
TITLE = "what clients of all nodes do together at full speed is exact"
JOBS = 1_000_000
SHORT_DIVISOR = 500  # times fewer jobs
SHORT_ALONE = 10  # times fewer again where nothing is pipelined
PUSH_S = 600.0
SETTLE_S = 2.0
SHOWN = 3


def main(argv: Sequence[str]) -> int:
    chosen = options(argv)
    findings = Findings()
    racks = {f"rack{number + 1}": "o" for number in range(chosen.racks)}
    with running_cluster({"dc1": racks}, io_workers=chosen.io_workers) as cluster:
        # In a short run all lines are compared together, so that it waits only once.
        for lines in [chosen.only] if chosen.short else [[one] for one in chosen.only]:
            measure(cluster, lines, chosen, findings)
    return findings.code


def options(argv: Sequence[str]) -> argparse.Namespace:
    every = {f"{line.name}/{depth}": (line, depth) for line in LINES for depth in line.depths}

    def some(text: str) -> list[tuple[Line, int]]:
        words = text.split(",")
        unknown = set(words) - every.keys() - {line.name for line in LINES}
        if unknown:
            raise argparse.ArgumentTypeError(f"no {', '.join(sorted(unknown))}; there are {', '.join(every)}")
        return [found for name, found in every.items() if name in words or found[0].name in words]

    parser = argparse.ArgumentParser(prog="make accept TOPIC=queues_once ARGS=", description=TITLE)
    parser.add_argument("--short", action="store_true", help=f"{SHORT_DIVISOR} times fewer jobs, or still fewer")
    parser.add_argument("--jobs", type=int, default=JOBS, help=f"of a line ({JOBS}); locks have a share of it")
    parser.add_argument("--only", type=some, default=list(every.values()), metavar="NAME,...", help=", ".join(every))
    parser.add_argument("--racks", type=int, default=3, help="of one node each; 1 tries the script itself")
    parser.add_argument("--io-workers", type=int, default=1, help="of each node")
    return parser.parse_args(list(argv))


def jobs_of(line: Line, depth: int, chosen: argparse.Namespace) -> int:
    fewer = line.share
    if chosen.short:
        fewer = SHORT_DIVISOR * max(SHORT_ALONE if depth == 1 else 1, line.share)
    return max(1, chosen.jobs // fewer)


def measure(cluster: Cluster, some: Sequence[tuple[Line, int]], chosen: argparse.Namespace, findings: Findings) -> None:
    """Runs these lines one after another, and then compares the datastores."""
    for line, depth in some:
        name = f"{line.name}/{depth}"
        outcome = run_line(line, depth, targets(cluster.nodes), jobs_of(line, depth, chosen), PUSH_S, name)
        findings.check(outcome.is_exact, f"{name}: {outcome.text(depth)}")
        for text, count in outcome.errors.most_common(SHOWN):
            print(f"        {count} x {text}")
    time.sleep(SETTLE_S)
    problems = [problem for line, depth in some for problem in replica_problems(cluster, line, f"{line.name}/{depth}")]
    findings.check(not problems, f"{SETTLE_S:.0f} s later the replicas are equal: {len(problems)} problems")
    for problem in problems[:SHOWN]:
        print(f"        {problem}")


if __name__ == "__main__":
    raise SystemExit(main([]))
