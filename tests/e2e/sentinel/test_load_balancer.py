"""With `load_balancer`, a node closes the clients that another node would serve better."""

import random

import pytest

from tests.kit.cluster import LAYOUTS
from tests.kit.faults import FAULTS, both_ways, running_stage
from tests.kit.nodes import wait_for
from tests.kit.sentinel import passes

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


@pytest.fixture(scope="module")
def shared_stage():
    with running_stage(LAYOUTS["1x3"], load_balancer=True, replication="log", **QUORUM) as made:
        if not made.allows("partition"):
            pytest.skip("a partition needs root and nftables")
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@pytest.fixture
def stage(shared_stage):
    wait_for(lambda: all(passes(node, "synced") for node in shared_stage.cluster.nodes), 60, "all nodes to be synced")
    return shared_stage


def test_a_partitioned_node_closes_its_clients_in_place_of_errors(stage):
    node, *others = stage.cluster.nodes
    with node.connect(60) as worker, node.connect(60) as subscriber, node.connect(60) as writer:
        subscriber.call("SUBSCRIBE", "news")
        worker.send("BRPOP", "jobs", 0)
        stage.cuts.cut(both_ways([node], others))
        try:
            writer.send("INCR", "n")
            assert writer.at_eof() and subscriber.at_eof() and worker.at_eof()
        finally:
            stage.cuts.heal()


def test_a_subscriber_that_has_missed_a_message_is_closed(stage):
    node, publisher, _ = stage.cluster.nodes
    with node.connect(60) as named, node.connect(60) as by_pattern:
        named.call("SUBSCRIBE", "result")
        by_pattern.call("PSUBSCRIBE", "res*")
        wait_for(lambda: publisher.call("PUBLISH", "result", "first") == 2, 60, "a message")
        losses = publisher.log().count("may miss messages")
        strike = FAULTS["pause-node"](stage, node, random.Random(0))
        try:
            publisher.call("PUBLISH", "result", "second")
            wait_for(lambda: publisher.log().count("may miss messages") > losses, 60, "the loss")
        finally:
            strike.heal()
        for subscriber in (named, by_pattern):
            with pytest.raises(ConnectionError):
                while subscriber.reply()[-1] in (b"first", b"second"):
                    pass


@pytest.mark.parametrize("is_one_way", [False, True])
def test_messages_arrive_once_and_in_order_while_two_nodes_have_no_link(stage, is_one_way):
    """Both nodes stay ready, so no client moves. In the one-way partition, only the confirmations are lost."""
    node, other, _ = stage.cluster.nodes
    channel = f"partial-{is_one_way}"
    with node.connect(60) as subscriber, other.connect(60) as publisher:
        subscriber.call("SUBSCRIBE", channel)
        wait_for(lambda: publisher.call("PUBSUB", "NUMSUB", channel)[1], 60, "the link")
        stage.cuts.cut([(node.host, other.host)] if is_one_way else both_ways([node], [other]))
        try:
            for number in range(20):
                publisher.call("PUBLISH", channel, number)
                assert subscriber.reply()[-1] == b"%d" % number
        finally:
            stage.cuts.heal()


def test_the_disruption_budget_protects_the_node_through_which_two_replicas_reach_each_other(stage):
    node, other, third = stage.cluster.nodes
    stage.cuts.cut(both_ways([node], [other]))
    try:
        wait_for(lambda: not all(passes(one, "synced") for one in (node, other)), 60, "a node that is not synced")
        wait_for(lambda: all(passes(one, "ready") for one in (node, other)), 60, "both nodes to be ready")
    finally:
        stage.cuts.heal()
    wait_for(lambda: all(passes(one, "synced") for one in (node, other, third)), 60, "all nodes to be synced")
