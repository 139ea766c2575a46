"""The order of equal weights depends on the process, so a restart must not sort them again."""

import os
import signal

from tests.kit.cluster import is_in_sync, many, running_cluster
from tests.kit.nodes import wait_for


def test_a_stored_result_stays():
    def results():
        with leader.store() as store:
            return [store.call("LRANGE", key, 0, -1) for key in ("out", "copy")]

    conf = {"datastore_persistence": "aof_everysec"}
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, **conf) as cluster:
        leader = cluster.leader_of(b"ids")
        with leader.connect(30) as client:
            assert client.call("SADD", "ids", *(f"job{at}" for at in range(200))) == 200
            sort = "SORT", "ids", "BY", "weight:*", "ALPHA", "STORE", "out"
            assert many(client, [("MULTI",), sort, ("COPY", "out", "copy"), ("EXEC",)])[-1] == [200, 1]
        before, pid = results(), leader.pid_of("datastore")
        os.kill(pid, signal.SIGKILL)
        wait_for(lambda: leader.pid_of("datastore") != pid and leader.states() == {"running"}, 60, "the restart")
        wait_for(lambda: is_in_sync(leader) and all(isinstance(one, list) for one in results()), 60)
        assert results() == before
