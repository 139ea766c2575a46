"""Two writes of one key from another datacenter, the first of them with a second key: they arrive in their order.

dc2 (client) --MSET a 1 b 1--> owner of a in dc1, stopped for a while --> owner of b in dc1
             --SET b 2-------> owner of b in dc1
"""

import re
import signal

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Resp, wait_for


def refused(store: Resp) -> int:
    """Writes that a datastore had no memory for."""
    found = re.search(rb"errorstat_OOM:count=(\d+)", store.call("INFO", "errorstats"))
    return int(found[1]) if found else 0


def test_writes_of_several_keys_do_not_fall_behind() -> None:
    with running_cluster({"dc1": {"r": "oo"}, "dc2": {"z": "o"}}, peer_silence_ms=20000) as cluster:
        first, second, there = cluster.nodes
        a, b = cluster.key_of(first, "a"), cluster.key_of(second, "b")
        processes = first.processes()
        with Resp(there.host) as client, second.store() as at_second, first.store() as at_first:
            signal_all(processes, signal.SIGSTOP)
            assert client.call(b"MSET", a, b"1", b, b"1") == b"OK"
            assert client.call(b"SET", b, b"2") == b"OK"
            wait_for(lambda: at_second.call(b"GET", b) == b"2", what="the later write")
            signal_all(processes, signal.SIGCONT)
            wait_for(lambda: at_first.call(b"GET", a) == b"1", what="the earlier write")
            assert client.call(b"SET", b"end:" + b, b"1") == b"OK"
            cluster.wait_quiet()
            assert at_second.call(b"GET", b) == b"2"


def test_what_was_refused_for_a_moment_is_not_overtaken() -> None:
    with running_cluster({"dc1": {"r": "o"}, "dc2": {"r": "o"}}) as cluster:
        here, there = cluster.nodes
        with Resp(there.host) as client, here.store() as store:
            store.call("CONFIG", "SET", "maxmemory", 1)
            for number in range(3):
                assert client.call("RPUSH", "list", number) == number + 1
            wait_for(lambda: refused(store) >= 3, what="refusals")
            store.call("CONFIG", "SET", "maxmemory", 0)
            for number in range(3, 6):
                assert client.call("RPUSH", "list", number) == number + 1
            wait_for(lambda: store.call("LLEN", "list") == 6, what="all elements")
            assert store.call("LRANGE", "list", 0, -1) == [b"%d" % number for number in range(6)]
