"""The switch from fan-out to the log, with nodes whose reports are late, and that crash or are partitioned."""

import random

import pytest

from dynomite_mp.compat.switch import PAUSE_S, Facts, Gate, Phase, Release, Report, Switch, by_rank, obstacle

STEP_S = 0.05
QUIET = Facts("ring", is_settled=True, has_writes=False, backlog_ms=0)
EARLIER = Report(release=Release.EARLIER)


def said(phase):
    return Report(phase, ring="ring")


def after(phase, *peers, facts=QUIET, steps=1):
    switch = Switch(phase, 0, is_pinned=False)
    for step in range(steps):
        switch.step(step * STEP_S, dict(zip("abc", peers, strict=False)), facts)
    return switch


class World:
    """Three nodes. A write that a node accepts is in flight for some steps, and then a hint for some more."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now_s = 0.0
        self.nodes = {name: Switch(Phase.FANOUT, 0, is_pinned=False) for name in "abc"}
        self.views = {name: dict.fromkeys(self.nodes.keys() - {name}) for name in self.nodes}
        self.busy = dict.fromkeys(self.nodes, 0)
        self.cut_until_s = dict.fromkeys(self.nodes, 0.0)

    def step(self, *, has_faults):
        self.now_s += STEP_S
        name = self.random.choice("abc")
        if has_faults and self.random.random() < 0.02:
            self.cut_until_s[name] = self.now_s + self.random.choice((0.2, 2 * PAUSE_S))
        if has_faults and self.random.random() < 0.02:
            stored = self.nodes[name].phase if self.nodes[name].phase >= Phase.DRAINED else Phase.FANOUT
            self.nodes[name] = Switch(stored, self.now_s, is_pinned=False)
        for name, switch in self.nodes.items():
            for other in self.views[name]:
                is_cut = self.now_s < max(self.cut_until_s[name], self.cut_until_s[other])
                if self.random.random() < 0.5:
                    self.views[name][other] = None if is_cut else said(self.nodes[other].phase)
            self.busy[name] = max(0, self.busy[name] - 1)
            facts = QUIET._replace(has_writes=self.busy[name] > 2, backlog_ms=self.busy[name])
            switch.step(self.now_s, self.views[name], facts)
            if not switch.has_log and switch.gate(self.now_s) is Gate.OPEN:
                self.busy[name] = 4


@pytest.mark.parametrize("first_seed", [0, 200])
def test_no_node_has_writes_under_fan_out_once_another_has_the_log(first_seed):
    for seed in range(first_seed, first_seed + 200):
        world = World(seed)
        while not all(switch.has_log for switch in world.nodes.values()):
            world.step(has_faults=world.now_s < 20)
            assert not (any(one.has_log for one in world.nodes.values()) and any(world.busy.values())), seed
            assert world.now_s < 200, f"seed {seed}: the cluster never switches"


def test_a_new_node_runs_the_log_until_it_meets_a_node_without_one():
    assert after(Phase.UNDECIDED, None, None).has_log
    assert after(Phase.UNDECIDED, None, EARLIER).phase is Phase.FANOUT
    assert after(Phase.UNDECIDED, None, said(Phase.FANOUT)).phase is Phase.FANOUT
    assert after(Phase.UNDECIDED, None, said(Phase.UNDECIDED)).phase is Phase.UNDECIDED


def test_a_new_node_keeps_the_log_once_the_cluster_has_it():
    assert after(Phase.UNDECIDED, said(Phase.UNDECIDED), said(Phase.UNDECIDED)).phase is Phase.LOG
    assert after(Phase.UNDECIDED, said(Phase.LOG), EARLIER).phase is Phase.LOG
    assert after(Phase.UNDECIDED, EARLIER, facts=QUIET._replace(has_logged=True)).phase is Phase.LOG


def test_a_starting_node_holds_writes_until_its_peers_have_answered():
    switch = Switch(Phase.UNDECIDED, 0, is_pinned=False)
    switch.step(0.1, {"a": None}, QUIET, has_unheard=True)
    assert not switch.has_log and switch.gate(0.1) is Gate.HELD
    switch.step(60, {"a": None}, QUIET, has_unheard=True)
    assert switch.has_log


@pytest.mark.parametrize(
    ("peer", "facts", "why"),
    [
        (EARLIER, QUIET, "a runs an earlier release"),
        (Report(release=Release.NETFLIX), QUIET, "a runs Netflix Dynomite"),
        (Report(is_pinned=True), QUIET, "a has `replication: fanout`"),
        (None, QUIET, "a does not answer"),
        (Report(Phase.READY, ring="other"), QUIET, "a knows other nodes"),
        (said(Phase.READY), QUIET._replace(is_settled=False), "catching up"),
        (said(Phase.READY), QUIET._replace(backlog_ms=5000), "hints"),
    ],
)
def test_what_keeps_a_node_on_fan_out(peer, facts, why):
    switch = after(Phase.FANOUT, peer, said(Phase.READY), facts=facts, steps=5)
    assert (switch.phase, switch.gate(1)) == (Phase.FANOUT, Gate.OPEN)
    assert why in obstacle({"a": peer}, facts)


def test_writes_go_on_if_a_pause_takes_too_long():
    steps = int(PAUSE_S / STEP_S)
    assert after(Phase.FANOUT, said(Phase.READY), steps=steps).gate(PAUSE_S - STEP_S) is Gate.HELD
    assert after(Phase.FANOUT, said(Phase.READY), steps=steps + 3).gate(PAUSE_S + 1) is Gate.OPEN


def test_a_drained_node_refuses_writes_until_the_missing_node_is_back_or_an_operator_decides():
    switch = after(Phase.DRAINED, said(Phase.DRAINED), None)
    assert (switch.phase, switch.gate(2 * PAUSE_S)) == (Phase.DRAINED, Gate.REFUSED)
    switch.force()
    switch.step(2 * PAUSE_S, {"a": said(Phase.DRAINED), "b": None}, QUIET)
    assert switch.phase is Phase.SWITCHED
    assert after(Phase.DRAINED, said(Phase.DRAINED), EARLIER).phase is Phase.FANOUT


def test_earlier_releases_are_primaries_first_and_a_node_that_returns_last():
    reports = {"back": Report(since_ms=9), "behind": Report(is_complete=False), "long": Report(since_ms=1)}
    assert by_rank(reports | {"old": EARLIER}) == ["old", "long", "back", "behind"]


def test_a_primary_that_its_successor_could_not_reach_ranks_last():
    assert by_rank({"paused": Report(since_ms=1), "next": Report(since_ms=2, absent=("paused",))}) == ["next", "paused"]
