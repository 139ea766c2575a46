"""A SET survives the merge although an isolated leader has discarded the transaction that executed it."""

import os
import re
import signal

from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.wall_clock import give_own_clock, set_clock


def set_links(node, others, state):
    for other in others:
        rest(node, f"/peer/{state}/{other.host}")
        rest(other, f"/peer/{state}/{node.host}")


def test_a_set_of_a_discarded_transaction_is_merged():
    conf = {"peer_silence_ms": 2000, "timeout": 30_000}
    with running_cluster(LAYOUTS["1x3"], prepare=lambda nodes: give_own_clock(nodes[0]), **conf) as cluster:
        node, *others = cluster.nodes
        cluster.wait_leading()
        set_links(node, others, "down")
        with node.connect(60) as client, node.store() as store:
            wait_for(lambda: client.call("DEL", "other") == 0 and "isolated" in roles(node)[0], 30)
            wait_for(lambda: ["leader"] in map(roles, others), 30)
            pid = int(re.findall(rb"process_id:(\d+)", store.call("INFO", "server"))[0])
            for key, offset_s in ("a", -3600), ("b", 0):
                os.kill(pid, signal.SIGSTOP)
                try:
                    assert client.call("SET", key, 10) == b"OK"
                    assert client.call("SET", "next", 1) == b"OK"
                    set_clock(node, offset_s)
                finally:
                    os.kill(pid, signal.SIGCONT)
                wait_for(lambda: client.call("DEL", "other") == 0, 30)
            assert client.call("INCR", "b") == 11
        set_links(node, others, "up")
        with others[0].store() as store:
            wait_for(lambda: store.call("MGET", "a", "b") == [b"10", b"11"], 30, "the merge")
