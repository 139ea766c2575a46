"""Which entries of a datastore's slow log are shown."""

import math

import pytest

from dynomite_mp.protocol.redis.slow_entries import Logged, without_effects


@pytest.mark.parametrize("words", [[b"EVAL", b"text", b"0"], [b"SUNIONSTORE", b"all", b"one"]])
def test_a_command_that_has_cost_its_node_the_leadership_is_shown(words):
    as_leader = Logged(1, at_s=107, took_us=7_000_000, words=words)
    as_follower = Logged(2, at_s=109, took_us=50_000, words=[b"SREM", b"set", b"member"])
    assert without_effects([as_follower, as_leader], [(103.5, math.inf)]) == [as_leader]
