"""Who a node is: the same id for as long as its data_dir lives, a higher boot number at every start."""

from dataclasses import replace
from pathlib import Path

import pytest

from dynomite_mp.node.identity import FILE, Location, NodeIdentity


def test_a_node_is_known_again(tmp_path: Path) -> None:
    first = NodeIdentity.next(tmp_path)
    assert 0 < first.node_id < 2**63
    assert first.boot == 1
    assert NodeIdentity.next(tmp_path) == replace(first, boot=2)
    assert NodeIdentity.next(tmp_path) == replace(first, boot=3)


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"node_id": "x", "boot": 1}', "\x00"])
def test_a_spoilt_file_makes_a_new_node(tmp_path: Path, text: str) -> None:
    (tmp_path / FILE).write_text(text)
    assert NodeIdentity.next(tmp_path).boot == 1


def test_two_nodes_are_two(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    assert NodeIdentity.next(tmp_path).node_id != NodeIdentity.next(tmp_path / "other").node_id


def test_a_node_knows_its_unconfirmed_addresses(tmp_path):
    for host in "abcb":
        identity = NodeIdentity.next(tmp_path, host, Location(host, 1))
    assert identity.new_addresses == (("b", 1), ("c", 1))
    assert not NodeIdentity.next(tmp_path, "a", Location("a", 1)).new_addresses
