"""Upgrades a cluster of an earlier release, one node at a time, with clients at all nodes.

    make accept TOPIC=log_upgrade ARGS="--release 9a0b631 --layout 1x3 3x2"

Redis clients run SET, MSET, INCR, EVAL, MULTI, WATCH, RPUSH and BLPOP. memcached clients run set, delete, incr, cas
and append. The cluster must switch to the log automatically.
"""

import argparse
import itertools
from collections.abc import Sequence

from tests.kit.cluster import LAYOUTS, LEVELS
from tests.kit.one_node import Findings
from tests.kit.releases import RELEASES, earlier_cluster, install_current
from tests.kit.scenarios.rolling_upgrade import MEMCACHED_SETTINGS, SETTINGS, upgrade

TOPIC = "log"
TITLE = "a rolling upgrade from an earlier release loses no acknowledged write, and ends with the log"
SHORT = "--layout 1x3 --store lmdb --release 6ef748fb --rounds 30"
STORES = {"redis": SETTINGS, "memcached": MEMCACHED_SETTINGS, "lmdb": {"hash_tag": '"{}"', "datastore_engine": "lmdb"}}


def run(release: str, store: str, layout: str, options: argparse.Namespace, findings: Findings) -> None:
    level, io_workers = options.level, options.io_workers
    settings = {"read_consistency": level, "write_consistency": level, "io_workers": io_workers, **STORES[store]}
    with earlier_cluster(release, LAYOUTS[layout], **settings) as cluster:
        ledger, problems = upgrade(cluster, install_current, options.rounds, sends_every_write=store == "redis")
    findings.check(
        not problems,
        f"{release}, {store}, {layout}, {level}: {len(ledger.appended)} rounds, {len(ledger.errors)} errors,"
        f" longest wait {ledger.longest_s:.2f} s; {'; '.join(problems) or 'nothing lost or repeated'}",
    )
    for error in ledger.errors[:: len(ledger.errors) // 10 + 1]:
        print(error)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--release", choices=RELEASES, nargs="+", default=list(RELEASES))
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=["1x3", "3x2", "2x2x2"])
    parser.add_argument("--store", choices=STORES, nargs="+", default=list(STORES))
    parser.add_argument("--level", type=str.upper, choices=LEVELS, default="DC_ONE")
    parser.add_argument("--io-workers", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=300, help="of the clients between two steps")
    options, findings = parser.parse_args(list(argv)), Findings()
    for release, store, layout in itertools.product(options.release, options.store, options.layout):
        run(release, store, layout, options, findings)
    return findings.code
