"""Rival proposers never decide two different maps, however their messages are lost, repeated and reordered."""

from random import Random

from dynomite_mp.protocol.log.moves import Promise
from dynomite_mp.replication.moves.agreement import Proposal, accepting
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.ports import Stored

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
