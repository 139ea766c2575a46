"""Partitions drop what they should, and the contract scenario interprets faults correctly. No node is started."""

import contextlib
import itertools
import random
import select
import socket

import pytest

from tests.kit.cluster import LAYOUTS, Cluster, is_user_key, make_nodes
from tests.kit.faults import FAULTS, Cuts, HintDisks, Stage
from tests.kit.nodes import AddressBlock, Nodes
from tests.kit.operations import Operation, Outcome
from tests.kit.scenarios.contract import SETTINGS, Injected, Report, conditions


@pytest.fixture
def cluster(tmp_path):
    with AddressBlock.acquire() as block:
        yield Cluster(make_nodes(Nodes(block, tmp_path), LAYOUTS["3x2"], **SETTINGS))


def dropped(nodes):
    """The pairs of places between which a datagram does not pass."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in nodes]
        for node, sock in zip(nodes, sockets, strict=True):
            sock.bind((node.host, 0))
        found = set()
        for here, there in itertools.permutations(range(len(nodes)), 2):
            try:
                sockets[here].sendto(b"x", sockets[there].getsockname())
            except PermissionError:  # the sender of a datagram learns that the output hook dropped it
                found.add((here, there))
            else:
                assert select.select([sockets[there]], [], [], 10)[0]
                assert sockets[there].recv(1) == b"x"
        return found


def between(left, right):
    return {*itertools.product(left, right), *itertools.product(right, left)}


@pytest.mark.parametrize(
    ("name", "possible"),
    [
        ("partition", [between([0], range(1, 6))]),
        ("partition-rack", [between([0, 1], range(2, 6))]),
        ("partition-partial", [between([0, 1], [2, 3]), between([0, 1], [4, 5])]),
        ("partition-one-way", [{(0, other) for other in range(1, 6)}, {(other, 0) for other in range(1, 6)}]),
    ],
)
def test_a_partition_drops_exactly_its_packets_until_it_ends(cluster, name, possible):
    stage = Stage(cluster, Cuts(), HintDisks())
    if not stage.allows(name):
        pytest.skip("partitions need root and nftables")
    try:
        strike = FAULTS[name](stage, cluster.nodes[0], random.Random(1))
        assert dropped(cluster.nodes) in possible
        strike.heal()
        assert dropped(cluster.nodes) == set()
    finally:
        stage.cuts.remove()


def test_owners_follow_the_hash_tag(cluster):
    assert all(cluster.owners(b"a{%d}b" % number) == cluster.owners(b"%d" % number) for number in range(20))
    assert len({cluster.owners(b"{}%d" % number)[0] for number in range(20)}) == 2


def test_only_the_nodes_own_keys_are_left_out_of_comparisons():
    assert [*map(is_user_key, (b"key", b"\xffdyno:db1:key", b"\xffdyno:position"))] == [True, True, False]


def test_a_pause_includes_the_errors_before_the_next_reply(cluster):
    victim, other = cluster.nodes[:2]
    rows = [(other, 1, 2, "refused"), (other, 2, 3, "unknown"), (other, 3, 4, "reply"), (victim, 1, 9, "unknown")]
    history = [
        Operation(int(node is victim), node.host, (b"GET", b"k"), "DC_ONE", start_s, end_s, Outcome(outcome))
        for node, start_s, end_s, outcome in rows
    ]
    assert Report(history, [Injected("kill-node", victim, 0, 5, 9)]).effects_by_name() == {"kill-node": [(2, 3)]}


def test_a_partition_excuses_only_the_minority_and_a_kill_excuses_no_duplicate(cluster):
    faults = [Injected(name, cluster.nodes[0], 10, 12, 14) for name in ("partition-rack", "kill-node", "term-node")]
    found = conditions(cluster, faults, 0.25, 100)
    assert [period.nodes for period in found.partitions] == [{node.host for node in cluster.nodes[:2]}]
    assert len(found.crashes) == 1
