"""Random commands of the whole table, errors and transactions too, to random nodes and to a bare server: equal replies.

The nodes are asked first; what a cluster refuses by a documented error the bare server does not get. A client that
leaves a node says WAIT first, as at DC_ONE another rack may lack its last SET for a moment.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings
from tests.kit.scenarios.all_commands import run

TOPIC = "whole_table"
TITLE = "random commands of the whole table get the replies of a bare server"
RACKS = {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}
LAYOUTS = {"1": {"dc1": {"r1": "o"}}, "3x2": RACKS, "3x2-fanout": RACKS}


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--short", action="store_true", help="500 commands, not 50,000")
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=list(LAYOUTS))
    parser.add_argument("--seed", type=int, default=1)
    options, findings = parser.parse_args(argv), Findings()
    count = 500 if options.short else 50_000
    for layout in options.layout:
        with running_cluster(LAYOUTS[layout], replication="fanout" if "fanout" in layout else "log") as cluster:
            for database in (0, 1):
                found, refused, left = run(cluster, database, count, options.seed + database)
                print(*found[:20], f"not drawn: {sorted(left)}", sep="\n")
                line = f"{layout}, database {database}: {len(found)} of {count} differ, {refused} refused as documented"
                findings.check(not found, line)
                cluster.wait_quiet()
                problems = cluster.replica_problems(database=database)
                findings.check(not problems, f"{len(problems)} keys differ between replicas {problems[:3]}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
