"""Rival proposers never decide two different maps, however their messages are lost, repeated and reordered."""

from random import Random

import pytest

from dynomite_mp.protocol.log.moves import Abstention, Promise
from dynomite_mp.replication.moves.agreement import Proposal, accepting
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.ports import NO_EPOCH, Stored

NAMES = ("a", "b", "c")
CURRENT = ClusterMap(1, 1, 0, tuple(MapNode(name, "dc1", name, name, 1, (0,)) for name in NAMES))


def decided(seed):
    rng, acceptors, proposals, network = Random(seed), dict.fromkeys(NAMES, Stored()), [], []

    def send(at, message):
        network.extend((at, name, message) for name in NAMES)

    for _ in range(150):
        if not network or rng.random() < 0.05:
            at = len(proposals)
            wanted, epoch = CURRENT.paused()._replace(rate=at), (rng.randrange(1, 9), str(at))
            proposals.append(Proposal(CURRENT, wanted, epoch, lambda message, at=at: send(at, message)))
            proposals[at].send()
        place = rng.randrange(len(network))
        at, name, message = network[place] if rng.random() < 0.2 else network.pop(place)
        if isinstance(message, Promise):
            proposals[at].on_promise(name, message)
        elif rng.random() < 0.8:
            stored = acceptors[name] = accepting(acceptors[name], message)
            network.append((at, name, Promise(stored.promised, stored.accepted, stored.proposal)))
    return [proposal.map for proposal in proposals if proposal.is_decided]


def test_all_proposals_that_succeed_decide_the_same_map():
    outcomes = [decided(seed) for seed in range(200)]
    assert all(len(set(maps)) <= 1 for maps in outcomes)
    assert sum(len(maps) > 1 for maps in outcomes) > 50


@pytest.mark.parametrize(
    ("promising", "abstaining", "dead", "is_decided"),
    [
        ("ab", "", "", True),
        ("a", "bj", "", False),  # b's former disk and c may have decided
        ("a", "b", "c", False),  # and have told the joining node
        ("a", "bj", "c", True),
        ("a", "", "bc", False),
        ("a", "", "bcj", True),
        ("a", "bcj", "", True),
    ],
)
def test_without_a_majority_every_node_that_may_know_a_decision_must_answer(promising, abstaining, dead, is_decided):
    paused, epoch = CURRENT.begun((*CURRENT.nodes, MapNode("j", "dc1", "j", "j", 1, (0,))), (), 0, 1).paused(), (1, "a")
    proposal = Proposal(paused, paused.recovered(dead), epoch, lambda _message: None)
    for accepted in (NO_EPOCH, epoch):
        for name in promising + abstaining:
            proposal.on_promise(name, (Promise if name in promising else Abstention)(epoch, accepted, None))
    assert proposal.is_decided == is_decided


def test_a_switch_that_a_lost_node_may_have_decided_is_completed():
    paused, epoch = CURRENT.begun(CURRENT.nodes[:2], (), 0, 1).paused(), (2, "a")
    proposal = Proposal(paused, paused.recovered("bc"), epoch, lambda _message: None)
    proposal.on_promise("a", Promise(epoch, (1, "b"), paused.switched()))
    assert proposal.map == paused.switched()
