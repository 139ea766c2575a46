"""What `recover` says before it gives something up."""

import pytest
from click.testing import CliRunner

from dynomite_mp.cli import commands, recover
from dynomite_mp.metrics.recovery import BEFORE_SWITCH, LAST_COPIES, _change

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
    monkeypatch.setattr(recover, "load", lambda _conf: None)
    monkeypatch.setattr(recover, "cluster_name", lambda _config: "shop")
    monkeypatch.setattr(recover, "request", lambda *_: state)
    result = CliRunner().invoke(commands, ["recover", *words, "--conf", __file__, "--yes"])
    assert result.exit_code == 0, result.output
    loss, question = result.stderr.splitlines()
    assert loss == f"this gives up {gives_up}"
    assert question.startswith("about to ")


@pytest.mark.parametrize("words", [("--lost", ""), ("--lost", f"{NODE},"), ("--elect", "")])
def test_an_empty_name_is_a_usage_error(words):
    result = CliRunner().invoke(commands, ["recover", *words, "--conf", __file__])
    assert result.exit_code == 2 and " is empty" in result.stderr
