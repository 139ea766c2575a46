"""A read at the leader keeps its place in a pipeline during a failover."""

import random
import signal
from itertools import takewhile

import psutil
import pytest

from tests.kit.cluster import LAYOUTS, counters_of
from tests.kit.faults import FAULTS, running_stage, signal_all
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.differential import PATIENT

PAIRS = 20
CONF = {**PATIENT, "read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


@pytest.mark.parametrize("read", [b"gets n", b"mg n c v"])
def test_a_repeated_read_does_not_find_a_later_write(read):
    with running_stage(LAYOUTS["1x3"], data_store="memcache", **CONF) as stage:
        stage.cluster.wait_leading()
        leader = stage.cluster.leader_of(b"n")
        with Text(stage.others(leader)[0].host) as client:
            client.call(b"add n 0 0 1\r\n0")
            client.sock.settimeout(60)
            stores = [psutil.Process(node.pid_of("datastore")) for node in stage.others(leader)]
            before = counters_of(leader)["log_executed_requests"]
            signal_all(stores, signal.SIGSTOP)  # the followers get entries, but the leader cannot reply
            client.sock.sendall(b"%b\r\nincr n 1\r\n" % read * PAIRS + b"mn\r\n")
            wait_for(lambda: counters_of(leader)["log_executed_requests"] > before, 30)
            FAULTS["kill-node"](stage, leader, random.Random(0))
            signal_all(stores, signal.SIGCONT)
            with client.sock.makefile("rb") as stream:
                numbers = [int(line) for line in takewhile(b"MN\r\n".__ne__, stream) if line[:1].isdigit()]
        assert numbers == [number + step for number in range(PAIRS) for step in (0, 1)]
