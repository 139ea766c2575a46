"""A command with effects outside the log says that nothing was executed only if that is true."""

import hashlib

import pytest

from tests.e2e.log.stage import at_level, is_error
from tests.kit.cluster import LAYOUTS
from tests.kit.faults import both_ways, running_stage
from tests.kit.nodes import wait_for


@pytest.fixture
def stage():
    conf = {"replication": "log", "peer_silence_ms": 2000, "timeout": 20_000}
    with running_stage(LAYOUTS["1x3"], **conf) as running:
        if not running.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        running.cluster.wait_leading()
        yield running


def test_a_refused_script_command_leaves_the_cache_unchanged(stage):
    node, *others = stage.cluster.nodes
    with at_level(node, "DC_QUORUM") as client:
        name = client.call("SCRIPT", "LOAD", "return 1")
        stage.cuts.cut(both_ways([node], others))
        wait_for(lambda: is_error(client.call("SCRIPT", "LOAD", "return 1"), "nothing was executed"), 60, "a refusal")
        assert is_error(client.call("SCRIPT", "FLUSH"), "nothing was executed")
        assert is_error(client.call("SCRIPT", "LOAD", "return 2"), "nothing was executed")
        assert client.call("SCRIPT", "EXISTS", name, hashlib.sha1(b"return 2").hexdigest()) == [1, 0]
