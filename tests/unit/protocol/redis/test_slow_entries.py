"""Which entries of a datastore's slow log are shown."""

import math

import pytest

from dynomite_mp.protocol.redis.slow_entries import Late, Logged, matches, without_effects


@pytest.mark.parametrize("words", [[b"EVAL", b"text", b"0"], [b"SUNIONSTORE", b"all", b"one"]])
def test_a_command_that_has_cost_its_node_the_leadership_is_shown(words):
    as_leader = Logged(1, at_s=107, took_us=7_000_000, words=words)
    as_follower = Logged(2, at_s=109, took_us=50_000, words=[b"SREM", b"set", b"member"])
    assert without_effects([as_follower, as_leader], [(103.5, math.inf)]) == [as_leader]


@pytest.mark.parametrize("arguments", [([], [], [b"x"]), ([b"x"], [], [])])
def test_each_script_of_a_pipeline_finds_its_own_request(arguments):
    """The first script is the slowest, so only its own request has waited long enough."""
    took_us = 70_000, 60_000, 60_000
    logged = [Logged(at, 100, took_us[at], [b"EVAL", b"wrapped", b"0", *arguments[at], b"text"]) for at in range(3)]
    late = [Late(100 + at, took_us[at], [b"EVALSHA", b"%d" % at, b"0", *arguments[at]], b"", b"") for at in range(3)]
    assert matches(logged[::-1], late) == late[::-1]
