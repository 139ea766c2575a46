"""Hot keys: from samples to rates, and from keys to text."""

import pytest

from dynomite_mp.ipc.layout import SAMPLE_GAP, SAMPLE_KEY_BYTES, SAMPLE_SLOTS
from dynomite_mp.metrics.command_kinds import COMMAND_NAMES
from dynomite_mp.metrics.samples import HotKey, Sample, hottest, key_text

SECOND = 1_000_000_000
NOW_NS = 100 * SECOND
GET, SET = (COMMAND_NAMES.index(name) + 1 for name in ("get", "set"))


def sample(key: bytes, age_ns: int = SECOND, command_id: int = GET, tail_hash: int = 0) -> Sample:
    return Sample(NOW_NS - age_ns, tail_hash, len(key), command_id, 0, key)


def test_a_quiet_worker_is_judged_over_ten_seconds() -> None:
    samples = [sample(b"hot")] * 9 + [sample(b"hot", command_id=SET)] + [sample(b"rare")] * 2
    old = [sample(b"stale", 11 * SECOND)] * 500
    assert hottest([samples + old], NOW_NS, 5) == [HotKey("hot", 0, "get", SAMPLE_GAP)]


def test_a_busy_worker_is_judged_over_the_time_that_its_slots_cover() -> None:
    samples = [sample(b"hot", SECOND // 10)] * SAMPLE_SLOTS
    (found,) = hottest([samples, samples], NOW_NS, 5)
    assert found.per_s == pytest.approx(20 * SAMPLE_SLOTS * SAMPLE_GAP)


def test_long_keys_that_begin_alike_are_not_one_hot_key() -> None:
    assert hottest([[sample(b"same head", tail_hash=number) for number in range(50)]], NOW_NS, 5) == []


def test_a_key_is_shown_as_one_printable_line() -> None:
    assert key_text("é\n\x1b".encode() + b"\xff") == "é\\n\\x1b\\xff"
    assert key_text(b"k" * (SAMPLE_KEY_BYTES + 6)) == "k" * SAMPLE_KEY_BYTES + "... (6 more bytes)"
