"""A takeover's timestamp only rises, whatever the clocks say."""

from dynomite_mp.node.takeovers import OWN, Takeovers


def test_a_takeover_exceeds_that_of_a_node_with_a_fast_clock(tmp_path):
    Takeovers(tmp_path).take_over(1 << 60)
    Takeovers(tmp_path).take_over()
    assert Takeovers(tmp_path).of(OWN) == (1 << 60) + 2


def test_a_returning_original_does_not_erase_its_successor(tmp_path):
    for takeover_ms in (1, 2, 1):
        Takeovers(tmp_path).note("r1/0@dc1", takeover_ms)
    assert Takeovers(tmp_path).of("r1/0@dc1") == 2
