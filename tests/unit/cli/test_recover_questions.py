"""What `recover` says before it gives something up."""

import os

import pytest
from click.testing import CliRunner

from dynomite_mp.cli import commands, recover
from dynomite_mp.metrics.recovery import BEFORE_SWITCH, LAST_COPIES, _change
from dynomite_mp.node.identity import NodeIdentity

NODE = "10.0.0.2:8101"


@pytest.mark.parametrize(
    ("topology", "words", "gives_up"),
    [
        ({"state": "switching", "unreachable": [NODE]}, ["--lost", NODE], BEFORE_SWITCH),
        ({"state": "cleaning", "last_copies": [NODE]}, ["--accept-loss"], LAST_COPIES),
    ],
    ids=["lost", "accept-loss"],
)
def test_the_question_names_what_a_topology_change_gives_up(monkeypatch, topology, words, gives_up):
    state = {"stuck": [], "declared_lost": [], "lost_writes": [], "change": _change(topology), "nodes": [NODE]}
    monkeypatch.setattr(recover, "contact_of", lambda _options: None)
    monkeypatch.setattr(recover, "cluster_name", lambda _config: "shop")
    monkeypatch.setattr(recover, "request", lambda *_: state)
    result = CliRunner().invoke(commands, ["recover", *words, "--conf", __file__, "--yes"])
    assert result.exit_code == 0, result.output
    loss, question = result.stderr.splitlines()
    assert loss == f"this gives up {gives_up}"
    assert question.startswith("about to ")


def test_no_order_is_sent_if_its_loss_grows_during_the_question(monkeypatch):
    state, change = {"stuck": [], "nodes": [NODE]}, _change({"state": "switching", "unreachable": [NODE]})
    monkeypatch.setattr(recover, "contact_of", lambda _options: None)
    monkeypatch.setattr(recover, "cluster_name", lambda _contact: "shop")
    monkeypatch.setattr(recover, "request", lambda _contact, method, _path: {"GET": state}[method])
    monkeypatch.setattr(recover, "confirm", lambda *_, **__: state.update(change=change))
    assert "would now give up" in CliRunner().invoke(commands, ["recover", "--lost", NODE]).stderr


@pytest.mark.parametrize("words", [("--lost", ""), ("--lost", f"{NODE},"), ("--elect", "")])
def test_an_empty_name_is_a_usage_error(words):
    result = CliRunner().invoke(commands, ["recover", *words, "--conf", __file__])
    assert result.exit_code == 2 and " is empty" in result.stderr


@pytest.mark.parametrize("option", ["--moved", "--restored"])
def test_another_user_leaves_no_file_that_the_node_cannot_read(monkeypatch, tmp_path, option):
    NodeIdentity.next(tmp_path)
    conf = tmp_path / "node.yml"
    conf.write_text(f"dyn_o_mite: {{listen: '127.0.0.1:1', dyn_listen: '127.0.0.1:2', data_dir: '{tmp_path}'}}")
    before = {path: path.stat().st_ino for path in tmp_path.iterdir()}
    monkeypatch.setattr(os, "getuid", lambda: tmp_path.stat().st_uid + 1)
    result = CliRunner().invoke(commands, ["recover", option, "--conf", str(conf)])
    assert result.exit_code == 1 and "belongs to another user" in result.stderr
    assert {path: path.stat().st_ino for path in tmp_path.iterdir()} == before


def test_a_removed_node_offers_no_order_that_only_a_member_can_give():
    change = _change({"state": "cleaning", "unreachable": [NODE], "is_member": False})
    assert not change["choices"] and "at a member" in change["reason"]
