"""Upgrades a cluster of an earlier release, one node at a time, with clients at all nodes.

    make accept TOPIC=log_upgrade ARGS="--earlier /path/to/earlier/.venv/bin/dynomite-mp --layout 1x3 3x2"

Redis clients run SET, MSET, INCR, EVAL, MULTI, WATCH, RPUSH and BLPOP. memcached clients run set, delete, incr, cas
and append. The cluster must switch to the log automatically.
"""

import argparse
import itertools
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.accept.log.earlier_release import LEADS_TEXT, add_earlier_option, install_earlier
from tests.kit.cluster import LAYOUTS, LEVELS, Cluster, keep_logs, make_nodes
from tests.kit.nodes import PRODUCT, REPO, AddressBlock, Node, Nodes, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.scenarios.rolling_upgrade import MEMCACHED_SETTINGS, SETTINGS, is_ready, upgrade

TOPIC = "log"
TITLE = "a rolling upgrade from an earlier release loses no acknowledged write, and ends with the log"
ROUNDS = 300
STORES = {"redis": SETTINGS, "memcached": MEMCACHED_SETTINGS, "lmdb": {"hash_tag": '"{}"', "datastore_engine": "lmdb"}}


def install_this_release(node: Node) -> None:
    node.program, node.environ = PRODUCT, {"PYTHONPATH": str(REPO)}


def run(earlier: str, store: str, layout: str, level: str, io_workers: int, findings: Findings) -> None:
    with tempfile.TemporaryDirectory(prefix="dmp-accept-") as directory, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(directory))
        try:
            levels = {"read_consistency": level, "write_consistency": level}
            cluster = Cluster(make_nodes(nodes, LAYOUTS[layout], io_workers=io_workers, **levels, **STORES[store]))
            for node in cluster.nodes:
                install_earlier(node, earlier)
                node.start(wait=False)
            wait_for(lambda: all(map(is_ready, cluster.nodes)), 60, "the nodes of the earlier release")
            wait_for(lambda: all(LEADS_TEXT in node.log() for node in cluster.nodes), 60, "their leaders")
            ledger, problems = upgrade(cluster, install_this_release, ROUNDS)
        finally:
            nodes.destroy()
            keep_logs(nodes)
    findings.check(
        not problems,
        f"{store}, {layout}, {level}: {len(ledger.appended)} rounds, {len(ledger.errors)} errors, longest wait"
        f" {ledger.longest_s:.2f} s; {'; '.join(problems) or 'nothing lost or repeated'}",
    )
    for error in ledger.errors[:: len(ledger.errors) // 10 + 1]:
        print(error)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    add_earlier_option(parser)
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=["1x3", "3x2", "2x2x2"])
    parser.add_argument("--store", choices=STORES, nargs="+", default=list(STORES))
    parser.add_argument("--level", type=str.upper, choices=LEVELS, default="DC_ONE")
    parser.add_argument("--io-workers", type=int, default=1)
    options, findings = parser.parse_args(list(argv)), Findings()
    if not options.earlier:
        print("give --earlier or DYNOMITE_MP_EARLIER")
        return SKIPPED
    for store, layout in itertools.product(options.store, options.layout):
        run(options.earlier, store, layout, options.level, options.io_workers, findings)
    return findings.code
