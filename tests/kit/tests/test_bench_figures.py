"""How `make bench` compares two trees."""

import pytest

from tests.bench.measure import Round, at_one_speed, beside


def measured(peer: str, number: int, cpu_us: float, store_cpu_us: float) -> Round:
    return Round(peer, "SET", number, 1000, cpu_us, cpu_us, store_cpu_us, 1.0, 1.0, 1.0, 1.0, 0.0)


def test_a_slow_start_of_one_contender_does_not_count() -> None:
    rounds = [
        measured("ours", 0, 20, 10), measured("theirs", 0, 10, 5),
        measured("ours", 1, 11, 5), measured("theirs", 1, 10, 5),
        measured("ours", 2, 99, 5),
    ]  # fmt: skip
    assert at_one_speed(rounds, "ours", "theirs") == {"SET": [pytest.approx(1.0), pytest.approx(1.1)]}


def test_the_ratio_is_that_of_neighbours_and_not_of_rounds() -> None:
    rounds = [measured(peer, number, cpu_us, 1) for number, pair in enumerate([(10, 10), (20, 20), (44, 40)])
              for peer, cpu_us in zip(("ours", "theirs"), pair, strict=True)]  # fmt: skip
    assert beside([*rounds, measured("ours", 3, 1, 1)], "ours", "theirs") == {"SET": 1.0}
