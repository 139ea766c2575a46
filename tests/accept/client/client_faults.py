"""Nodes, a rack and a datacenter are killed under as much load as the client makes; a batch, a drain and a quota."""

from __future__ import annotations

import collections
import signal
import threading
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

from dynomite_mp.client import ThrottledError
from dynomite_mp.client.interceptors.limits import Quota
from tests.accept.compatibility.programs import LAYOUTS
from tests.kit.cluster import Cluster, is_normal, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load.either_client import KINDS, opened
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.client_faults import (
    NAMES,
    counted,
    drained,
    kill,
    load,
    restart,
)

TOPIC = "client"
TITLE = "failures reach no application; batches, drains and quotas"
ANYWHERE = {"other_datacenters": "always"}
OF_ONE_NODE = [(1, "killed", {}), (1, "ended", {}), (1, "stopped", {"socket_timeout": 1})]
OUTAGES = {
    "2x3x2": (
        LAYOUTS["2x3x2"],
        [*OF_ONE_NODE, (1, "killed", {"consistency": "DC_QUORUM"}), (2, "killed", {}), (6, "killed", ANYWHERE)],
    ),
    "2x1x2": ({"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}}, [*OF_ONE_NODE, (2, "killed", ANYWHERE)]),
}
"""How many of the first nodes, what is done to them, and the client's settings."""


SHORT_OUTAGES = {"1x3": ({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, OF_ONE_NODE)}
BREAKS = {
    "killed": kill,
    "ended": lambda nodes: [node.stop() for node in nodes],
    "stopped": lambda nodes: signal_all([process for node in nodes for process in node.processes()], signal.SIGSTOP),
}


def outage(cluster: Cluster, client: Any, victims: Sequence[Node], how: str, rounds: int) -> tuple[bool, str]:
    """At DC_ONE a killed node takes with it what it has answered and not yet passed on; that is shown, not judged."""
    with load(client) as books:
        books.wait(rounds)
        BREAKS[how](victims)
        books.wait(rounds)
        back_s = restart(cluster, client, victims)
        books.wait(rounds)
    cluster.wait_equal(timeout_s=60)
    doubled, missing = books.counted(client)
    line = f"{3 * books.done} operations, {len(books.errors)} errors{[str(one) for one in books.errors[:1]] or ''}; "
    line += (
        f"increments: {doubled} doubled, {missing} missing, {books.unknown.total()} unknown, {books.refused} refused"
    )
    return not (books.errors or doubled), f"{line}; back after {back_s:.2f} s"


def batch_with_a_death(cluster: Cluster, kind: str, count: int) -> tuple[bool, str]:
    victim, sent = cluster.nodes[0], collections.Counter[str]()
    keys = [f"b{next(NAMES)}" for _ in range(count)]
    is_armed = [False]

    async def killing(call: Any, proceed: Any) -> Any:
        if is_armed[0] and call.host.host == victim.host and sent[victim.host] >= count // 5:
            is_armed[0] = False
            signal_all(victim.processes(), signal.SIGSTOP)  # so that it dies with this part unanswered
            threading.Timer(0.1, kill, [[victim]]).start()
        sent[call.host.host] += len(call.commands)
        return await proceed()

    with opened(kind, f"dyno://{victim.host}", attempt_interceptors=[killing], batch_commands=count // 10) as client:
        client.mset({key: key for key in keys})
        cluster.wait_equal()
        sent.clear()
        is_armed[0], pipeline = True, client.pipeline()
        for place, key in enumerate(keys):
            pipeline.get(key) if place % 2 else pipeline.set(key, place)
        is_right = pipeline.execute() == [key.encode() if place % 2 else True for place, key in enumerate(keys)]
        retried, once_more = client.stats()["pool"]["Retried"], sent.total() - count
        neighbours = sum(cluster.nodes[1] in cluster.owners(key.encode()) for key in keys)
        is_right = is_right and client.mget(keys[::2]) == [b"%d" % place for place in range(0, count, 2)]
        is_good = is_right and 0 < retried == once_more <= count // 5 and sent[cluster.nodes[1].host] >= neighbours
    victim.wait()
    victim.start()
    cluster.wait_connected(60)
    wait_for(partial(is_normal, victim), 60)
    return is_good, f"{count} commands, results right: {is_right}; {retried} were sent again, in parts of {count // 10}"


def throttled(cluster: Cluster, kind: str, per_second: int, seconds: float) -> tuple[bool, str]:
    with opened(kind, f"dyno://{cluster.nodes[0].host}", interceptors=[Quota(per_second)]) as client:
        client.topology()
        before, began_s, refused = counted(cluster.nodes, "client_read_requests"), time.monotonic(), 0
        for number in range(int(10 * per_second * seconds)):
            time.sleep(max(0.0, began_s + number / (10 * per_second) - time.monotonic()))
            try:
                client.get(f"q{number}")
            except ThrottledError:
                refused += 1
        took_s = time.monotonic() - began_s
        share = (counted(cluster.nodes, "client_read_requests") - before) / took_s / per_second
    line = f"{10 * seconds / took_s:.1f} x the limit asked, {refused} refused; the servers have seen {share:.3f} x"
    return took_s < 1.05 * seconds and 0.9 < share <= 1.05, line


def main(argv: Sequence[str]) -> int:
    findings, is_short = Findings(), options(argv, TITLE).short
    rounds, kinds = (100, list(KINDS)[:1]) if is_short else (2000, KINDS)
    for name, (layout, outages) in (SHORT_OUTAGES if is_short else OUTAGES).items():
        with running_cluster(layout) as cluster:
            for kind in kinds:
                for count, how, settings in outages:
                    with opened(kind, f"dyno://{cluster.nodes[0].host}", **settings) as client:
                        is_good, line = outage(cluster, client, cluster.nodes[:count], how, rounds)
                    findings.check(is_good, f"{name}, {kind}, {count} nodes {how} {settings or ''}: {line}")
    with running_cluster(LAYOUTS["3x2" if is_short else "2x3x2"]) as cluster:
        for kind in kinds:
            with opened(kind, f"dyno://{cluster.nodes[0].host}") as client:
                found = {"drain": drained(cluster, client, rounds)}
            found["batch"] = batch_with_a_death(cluster, kind, 10_000)
            found["quota"] = throttled(cluster, kind, 40, 5)
            for name, (is_good, line) in found.items():
                findings.check(is_good, f"{kind}, {name}: {line}")
    return findings.code
