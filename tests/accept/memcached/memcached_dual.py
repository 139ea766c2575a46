"""Random commands, pipelined and cut anywhere, to a node and to a bare memcached: the same bytes come back.

But for cas ids, of which each side uses its own, the seconds that an item has left and, in the binary protocol, blanks
behind a number. In the end every replica has what the bare one has.
"""

from __future__ import annotations

import argparse
import itertools
from collections.abc import Sequence

from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings
from tests.kit.scenarios.memcached_commands import add_replication_option, run, run_binary

TOPIC = "memcached"
TITLE = "replies are those of a bare memcached"
LAYOUTS = {"1": {"dc1": {"r1": "o"}}, "2x2": {"dc1": {"r1": "oo", "r2": "oo"}}}


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_dual", description=TITLE)
    parser.add_argument("--short", action="store_true", help="1,000 commands")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--io-workers", type=int, default=1)
    add_replication_option(parser)
    options, findings = parser.parse_args(argv), Findings()
    count = 1000 if options.short else 50_000
    for replication, size in itertools.product(options.replication, LAYOUTS):
        name, conf = f"{replication}, {size}", {"replication": replication, "io_workers": options.io_workers}
        with running_cluster(LAYOUTS[size], data_store="memcache", **conf) as cluster:
            for kind, compare in (("commands", run), ("packets", run_binary)):
                problems = compare(cluster, count, options.seed)
                findings.check(not problems, f"{name}: {count} {kind}, {'; '.join(problems) or 'all replies equal'}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
