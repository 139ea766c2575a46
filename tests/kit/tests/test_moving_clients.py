"""The checkers of histories find what is planted."""

import pytest

from tests.kit.scenarios.moving_clients_rules import CHECKERS, Op

W, R = True, False


@pytest.mark.parametrize(
    ("kind", "steps", "is_wrong_at_once"),
    [
        ("set", [(W, 1), (R, [])], False),
        ("set", [(R, [2])], True),
        ("register", [(W, 1), (W, 2), (R, 1)], False),
        ("register", [(R, 1), (W, 1)], False),
        ("counter", [(W, 2), (W, 1)], False),
        ("counter", [(W, 1), (W, 1)], True),
        ("queue", [(W, 1), (W, 2), (R, 2), (R, 1)], False),
        ("queue", [(W, 1), (R, None), (R, 1)], False),
        ("queue", [(W, 1), (R, 1), (R, 1)], True),
        ("queue", [(W, 1)], True),
    ],
)
def test_what_is_wrong_in_turn_may_be_right_at_once(kind, steps, is_wrong_at_once):
    assert list(CHECKERS[kind]([Op(at, at + 0.5, *step) for at, step in enumerate(steps)]))
    assert bool(list(CHECKERS[kind]([Op(0, 1, *step) for step in steps]))) == is_wrong_at_once


def test_a_write_of_one_rack_is_promised_at_its_own_node():
    write = Op(0, 1, W, 1, "a", is_everywhere=False)
    assert [bool(list(CHECKERS["register"]([write, Op(2, 3, R, 0, node)]))) for node in "ab"] == [True, False]
