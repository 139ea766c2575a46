"""Racks with different engines: damaged keys are found and mended, and a rack moves from Redis to the disk and back.

`make accept TOPIC=chaos ARGS="--layout 1x3 --engines lmdb,rocksdb,mysql --minutes 15"` breaks such a cluster.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from tests.kit.cluster import running_cluster, targets
from tests.kit.load.chaos_books import Books
from tests.kit.load.disk_store import Engines, chosen_engines
from tests.kit.load.steady import SteadyLoad, SteadyPlan
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.damaged_keys import compare, damage_of, run_all
from tests.kit.scenarios.disk_engines import ONE_EACH, change, fill

TOPIC = "disk"
TITLE = "racks with different engines are compared and mended; a rack changes its engine under load"
LAYOUT = {"dc1": {"a": "oo", "b": "o", "c": "o"}}
DAMAGED = 1000


def mend(findings: Findings, names: Sequence[str], keys: int) -> None:
    with contextlib.closing(Engines()) as engines, running_cluster(ONE_EACH, prepare=engines.giving(names)) as cluster:
        fill(cluster, keys)
        for place, victim in enumerate(cluster.nodes):
            print(f"{', '.join(names)}: damaged at {victim.conf['datastore_engine']}")
            numbers = range(place * keys // 3, (place + 1) * keys // 3)[:DAMAGED]
            with victim.store() as store:
                run_all(store, (words for number in numbers for words in damage_of(number)))
            compare(findings, cluster, cluster.nodes[place - 1], keys, len(numbers))


def move(findings: Findings, names: Sequence[str], keys: int) -> None:
    with (
        contextlib.closing(Engines()) as engines,
        running_cluster(LAYOUT, prepare=engines.giving(["valkey"])) as cluster,
    ):
        fill(cluster, keys)
        steps = [*zip(cluster.nodes, (names[0], *names), strict=False), (cluster.nodes[-1], "valkey")]
        plan = SteadyPlan(tuple(targets(cluster.nodes)), clients=12, rate_per_s=1000, fail_over=True)
        with SteadyLoad(plan) as load:
            for node, name in steps:
                print(f"rack {node.conf['rack']} is on {name} after {change(node, engines, name):.1f} s")
                load.go_home()
        books = Books([load], cluster.owners)
        with contextlib.suppress(AssertionError):
            wait_for(lambda: not books.problems(cluster.nodes), 30, poll_s=0.2)
        problems = [*load.result.wrong, *books.problems(cluster.nodes), *cluster.replica_problems(b"key:")]
        held = cluster.keys_held(b"key:")
        findings.check(
            not problems and held == 3 * keys,
            f"{held} copies of {keys} keys; of {load.result.acknowledged} requests meanwhile {len(problems)} wrong or "
            f"lost {problems[:3]}, {len(load.result.errors)} errors",
        )


def main(argv: Sequence[str]) -> int:
    (names, is_short), findings = chosen_engines(argv, TITLE), Findings()
    keys = 1200 if is_short else 30_000
    for first in range(0, len(names), 3):
        three = [*names[first : first + 3], "valkey", *names][:3]
        mend(findings, three, keys)
        move(findings, [*names[first:], *names, *names][:3], keys)
    return findings.code
