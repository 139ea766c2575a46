"""Kills nodes with a disk store under load, and looks for acknowledged writes that are missing."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import time

import psutil

from tests.kit.cluster import Cluster, is_normal, targets
from tests.kit.faults import signal_all
from tests.kit.load.chaos_books import Books
from tests.kit.load.disk_store import Engines, figure_of
from tests.kit.load.steady import SteadyLoad, SteadyPlan
from tests.kit.nodes import Node, wait_for


def identity_of(node: Node) -> str:
    def told() -> str:
        with node.store() as store:
            return figure_of(store, "run_id")

    return wait_for(told, 60, f"the store of {node}")


def kill(node: Node, engines: Engines, turn: int, rng: random.Random) -> None:
    with node.store() as store:
        store.call("BGSAVE")
    time.sleep(rng.uniform(0, 0.1))
    pid = node.pid_of("datastore")
    if turn % 4 == 1:
        signal_all(psutil.Process(pid).children(), signal.SIGKILL)
    elif turn % 4 == 2:  # also often enough that the supervisor does not give the store up
        signal_all(node.processes(), signal.SIGKILL)
        node.wait()
        node.start(timeout_s=60)
    elif turn % 4 == 3 and engines.mariadb is not None and len(node.conf["dyn_seeds"]) == 0:
        engines.mariadb = engines.mariadb.crashed()
        with contextlib.suppress(OSError), node.store() as store:
            store.call("GET", f"not in memory {turn}")
    else:
        os.kill(pid, signal.SIGKILL)
    wait_for(lambda: node.pid_of("datastore") not in (0, pid), 30, "another store")


def run(cluster: Cluster, engines: Engines, kills: int, rate_per_s: float, pause_s: float) -> tuple[bool, str]:
    rng, identities = random.Random(kills), [identity_of(node) for node in cluster.nodes]
    plan = SteadyPlan(tuple(targets(cluster.nodes)), rate_per_s=rate_per_s, read_share=0, count_share=0.4)
    with SteadyLoad(plan) as load:
        for turn in range(kills):
            time.sleep(pause_s)
            kill(node := rng.choice(cluster.nodes), engines, turn, rng)
            identity_of(node)
            wait_for(lambda: all(map(is_normal, cluster.nodes)), 60, "all nodes")
    books = Books([load], cluster.owners)
    with contextlib.suppress(AssertionError):
        wait_for(lambda: not books.problems(cluster.nodes), 30, poll_s=0.2)
    problems = books.problems(cluster.nodes) + load.result.wrong
    is_same = identities == [identity_of(node) for node in cluster.nodes]
    syncs = sum(node.log().count("a full sync begins") for node in cluster.nodes)
    line = f"{kills} kills, {load.result.acknowledged} acknowledged, {len(problems)} missing or doubled, "
    line += f"{len(load.result.errors)} errors, identities {'kept' if is_same else 'CHANGED'}, {syncs} full syncs"
    return is_same and not (problems or syncs), "\n    ".join([line, *map(str, problems[:5])])
