"""How the log's frames travel between the nodes of a datacenter."""

from tests.e2e.log.stage import PATIENT, at_level, fault, leader_first, log_stage, total
from tests.kit.cluster import counters_of
from tests.kit.nodes import wait_for

WRITES = 300
HEADER_BYTES = 30  # every reply is longer


def test_frames_get_no_replies():
    with log_stage(**PATIENT) as stage, at_level(leader_first(stage.cluster)[1], "DC_QUORUM") as client:
        counters = "dnode_client_requests", "dnode_client_response_bytes"
        before = [total(stage.cluster, name) for name in counters]
        assert [client.call("INCR", "k") for _ in range(WRITES)][-1] == WRITES
        frames, reply_bytes = (total(stage.cluster, name) - was for name, was in zip(counters, before, strict=True))
        assert frames >= 4 * WRITES and reply_bytes < HEADER_BYTES * frames
        assert total(stage.cluster, "peer_mismatch_requests") == 0


def test_an_idle_node_notices_an_unresponsive_peer_and_its_return():
    with log_stage() as stage:
        _, node, victim = leader_first(stage.cluster)
        before = counters_of(node)["peer_ejects"]
        with fault(stage, "pause-node", victim):
            wait_for(lambda: counters_of(node)["peer_ejects"] > before, 30, "the peer to be unresponsive")
        wait_for(lambda: not any(peer["is_silent"] for peer in node.status()["peers"]), 30, "the peer to be back")
