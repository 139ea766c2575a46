"""A read at the leader keeps its place in a pipeline during a failover."""

import random
from concurrent.futures import ThreadPoolExecutor
from itertools import takewhile

import pytest

from tests.kit.cluster import LAYOUTS, figures
from tests.kit.faults import FAULTS, running_stage
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.differential import PATIENT

PAIRS = 300


@pytest.mark.parametrize("read", [b"gets n", b"mg n c v"])
def test_a_repeated_read_does_not_find_a_later_write(read):
    with running_stage(LAYOUTS["1x3"], data_store="memcache", **PATIENT) as stage, ThreadPoolExecutor(1) as pool:
        stage.cluster.wait_leading()
        leader = stage.cluster.leader_of(b"n")
        with Text(stage.others(leader)[0].host) as client:
            client.call(b"add n 0 0 1\r\n0")
            client.sock.settimeout(60)
            client.sock.sendall(b"%b\r\nincr n 1\r\n" % read * PAIRS + b"mn\r\n")
            with client.sock.makefile("rb") as stream:
                lines = pool.submit(lambda: list(takewhile(b"MN\r\n".__ne__, stream)))
                wait_for(lambda: figures(leader)["log_executed_requests"] > 2, 30, poll_s=0.001)
                FAULTS["kill-node"](stage, leader, random.Random(0))
                numbers = [int(line) for line in lines.result() if line[:1].isdigit()]
        assert numbers == [number + step for number in range(PAIRS) for step in (0, 1)]
