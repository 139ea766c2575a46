"""A SET at DC_ONE stays behind its connection's unanswered write, although another node overwrites the key."""

from contextlib import ExitStack

import pytest

from tests.e2e.log.stage import at_level, fault
from tests.kit.cluster import LAYOUTS, primary_first
from tests.kit.faults import running_stage

CONF = {"replication": "log", "peer_silence_ms": 20_000, "timeout": 25_000, "io_workers": 2}


def test_a_set_keeps_its_place_in_a_pipeline():
    with running_stage(LAYOUTS["1x3"], **CONF) as stage, ExitStack() as stack:
        if not stage.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        stage.cluster.wait_leading()
        leader, follower, _ = primary_first(stage.cluster.nodes)
        clients = {f"k{at}": stack.enter_context(at_level(follower, "DC_ONE")) for at in range(8)}
        with fault(stage, "partition", follower):
            for name in ("INCRBY", "SET"):
                for key, client in clients.items():
                    client.send(name, key, 2)
                for _ in range(20):  # so that both io workers begin another turn
                    follower.call("PING")
            for key in clients:
                leader.call("GETSET", key, 30)
        for key, client in clients.items():
            assert (client.reply(), client.reply(), client.call("GETDEL", key)) == (32, b"OK", b"2")
