"""The nodes that a node remembers, so that a restart under gossip does not shrink a majority."""

import pytest

from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.workers.io.log.members import CHECKED, NAME, remember, with_remembered

LOCAL = Node("dc1", "r1", "one", 8101, (0,), is_local=True)
SECOND = Node("dc1", "r2", "two", 8101, (0, 7))
THIRD = Node("dc1", "r3", "three", 8101, (0,))


def known(directory, *nodes):
    return {(node.host, node.rack, node.tokens) for node in with_remembered(Topology.build(nodes), directory).nodes()}


@pytest.fixture
def directory(tmp_path):
    remember(Topology.build([LOCAL, SECOND, THIRD, Node("dc2", "r1", "remote", 8101, (0,))]), tmp_path / "log")
    return tmp_path / "log"


def test_a_new_node_remembers_nothing(tmp_path):
    assert known(tmp_path, LOCAL) == {("one", "r1", (0,))}


def test_a_node_that_knows_only_itself_gets_all_nodes(directory):
    assert known(directory, LOCAL) == {
        ("one", "r1", (0,)), ("two", "r2", (0, 7)), ("three", "r3", (0,)), ("remote", "r1", (0,)),
    }  # fmt: skip


def test_a_node_that_has_taken_a_token_or_an_address_replaces_the_remembered_one(directory):
    replacement, moved = Node("dc1", "r2", "new", 8101, (7,)), Node("dc1", "r4", "three", 8101, (5,))
    assert known(directory, LOCAL, replacement, moved) == {
        ("one", "r1", (0,)), ("new", "r2", (7,)), ("three", "r4", (5,)), ("remote", "r1", (0,)),
    }  # fmt: skip


@pytest.mark.parametrize("content", ['[["r2", "tw', '[["r2"]]', "[1]", ""])
def test_a_damaged_file_is_named_in_the_error(directory, content):
    (directory / NAME).write_text(content)
    assert len(known(directory, LOCAL)) == 4  # from the copy with a checksum
    (directory / CHECKED).write_bytes(bytes(8))
    with pytest.raises(DynomiteError, match=str(directory / NAME)):
        known(directory, LOCAL)
