"""A node that is killed has acknowledged writes which its replication process had not taken yet: they are not lost."""

import os
import signal

from dynomite_mp.proto.redis.requests import request
from dynomite_mp.workers.replication.calls import PeerCalls
from tests.kit.calls import address_of, with_calls
from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.freezing import freeze
from tests.kit.nodes import Resp, wait_for

WRITES = 100
LARGE = b"x" * 3_000_000  # more than a record of a ring holds


def test_another_datacenter_gets_what_was_on_its_way() -> None:
    with running_cluster({"dc1": {"r": "o"}, "dc2": {"z": "o"}}, peer_silence_ms=20000) as cluster:
        here, there = cluster.nodes
        freeze(here.pid_of("replication"))
        with Resp(here.host) as client:
            assert client.call(b"SET", b"large", LARGE) == b"OK"
            for _ in range(WRITES):
                client.call(b"INCR", b"count")
        with there.store() as store:
            assert store.call(b"GET", b"count") is None
            signal_all(here.processes(), signal.SIGKILL)
            here.wait()
            here.start()
            wait_for(lambda: store.call(b"GET", b"count") == b"%d" % WRITES, what="the count")
            wait_for(lambda: store.call(b"GET", b"large") == LARGE, what="the large value")


def test_what_a_killed_process_knew_of_recent_writes_is_known_to_the_next() -> None:
    """So what comes again is not applied twice."""
    known: list[bytes] = []
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}) as cluster:
        here, there = cluster.nodes

        async def ask(calls: PeerCalls) -> None:
            question = request(b"DYNO", b"KEY", b"count")
            known.append((await calls.ask_many(address_of(there), [question], timeout_ms=5000))[0][0])

        with Resp(here.host) as client:
            for _ in range(WRITES):
                client.call(b"INCR", b"count")
        with_calls(cluster.nodes, ask)
        killed = there.pid_of("io[0]")
        os.kill(killed, signal.SIGKILL)
        wait_for(lambda: there.pid_of("io[0]") != killed, what="the next process")
        there.wait_ready()
        with_calls(cluster.nodes, ask)
    before, after = known
    assert before.count(b"*4\r\n") >= WRITES
    assert after == before
