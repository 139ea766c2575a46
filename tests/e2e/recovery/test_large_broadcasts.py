"""A large broadcast on slow links delays no heartbeat."""

import select

import pytest

from tests.e2e.log.stage import at_level, leader_first, log_stage
from tests.kit import slow_links

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not slow_links.is_usable(), reason="it needs root and tc")]


def test_other_clients_are_served_while_a_large_script_travels():
    with slow_links.slow_links(10) as links, log_stage(prepare=links.limit, peer_silence_ms=2500) as stage:
        _, sender, receiver = leader_first(stage.cluster)
        with at_level(sender, "DC_QUORUM") as client, sender.connect(60) as loader:
            loader.send("SCRIPT", "LOAD", "return 1 --" + "x" * 5_000_000)
            count = 0
            while not select.select([loader.sock], [], [], 0.05)[0]:
                count += 1
                assert client.call("INCR", "n") == count
            assert receiver.call("SCRIPT", "EXISTS", loader.reply()) == [1]
        assert links.sent_bytes() < 15_000_000
