"""Mixed pipelines of 600 commands at the leader and at a follower of three racks, and at one bare server.

A time is the best of several rounds on one connection. It includes parsing the replies with hiredis.
"""

import time
from collections.abc import Sequence

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.pipelines import MIXES, Command, entries, packed, replies_to

TOPIC = "log"
TITLE = "a mixed pipeline takes at most ten times as long as on one server"
ALONE = True
RATIO_MOST = 10
WITH_WAITS: dict[str, list[Command]] = {
    "BLPOP": [("LPUSH", "a", 1), ("BLPOP", "a", 1)],
}
"""The node needs the reply to each of these commands before it can send the next write."""


def best_ms(client: Resp, pipeline: bytes, rounds: int) -> float:
    times_s = []
    for _ in range(rounds):
        began_s = time.perf_counter()
        replies = replies_to(client, pipeline)
        times_s.append(time.perf_counter() - began_s)
        assert not [reply for reply in replies if isinstance(reply, Exception)]
    return min(times_s) * 1000


def main(argv: Sequence[str]) -> int:
    findings, rounds = Findings(), 4 if options(argv, TITLE).short else 20
    with running_cluster(LAYOUTS["1x3"]) as cluster, BareStore() as store, Resp(store.host, store.port) as bare:
        cluster.wait_leading()
        leader = cluster.leader_of(b"n")
        follower = next(node for node in cluster.nodes if node is not leader)
        for name, mix in (MIXES | WITH_WAITS).items():
            assert bare.call("FLUSHALL") == leader.call("FLUSHALL") == b"OK"
            bare_ms = best_ms(bare, packed(mix), rounds)
            line, ratios = f"{name:24} server {bare_ms:.2f} ms", []
            for role, node in (("leader", leader), ("follower", follower)):
                before = entries(leader)
                with node.connect(30) as client:
                    ratios.append(best_ms(client, packed(mix), rounds) / bare_ms)
                line += f"; {role} {ratios[-1]:5.1f} times, {(entries(leader) - before) / rounds:3.0f} entries"
            findings.goal(max(ratios) <= RATIO_MOST, line)
    return findings.code
