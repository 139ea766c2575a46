"""The pairs of write commands that race in tests of clusters: no served write of the command table is missing."""

from tests.kit.load import write_pairs
from tests.kit.load.write_pairs import RequestMaker, all_pairs, covering_pairs, pair_of_key, written_ways
from tests.kit.load.write_rows import FILLS

PAIRS = all_pairs(written_ways())


def test_every_served_write_command_has_a_row() -> None:
    assert write_pairs.unwritten() == set()


def test_each_command_is_paired_with_itself_and_with_what_overwrites() -> None:
    names = {pair.name for pair in PAIRS}
    assert len(names) == len(PAIRS)
    assert {"string:incr+incr", "list:lpush+rpop", "list:lpush+set", "string:set+del"} <= names


def test_only_pairs_with_a_named_command_are_left() -> None:
    found = all_pairs(written_ways(), ["SPOP"])
    assert found
    assert all("spop" in (pair.first.label, pair.second.label) for pair in found)
    assert [pair.name for pair in all_pairs(written_ways(), ["lpush+rpop"])] == ["list:lpush+rpop"]


def test_a_choice_has_every_command() -> None:
    chosen = covering_pairs(PAIRS, 1)
    assert {way for pair in chosen for way in (pair.first, pair.second)} == set(written_ways())
    assert len(chosen) < len(written_ways())
    assert chosen == covering_pairs(PAIRS, 1) != covering_pairs(PAIRS, 2)


def test_requests_are_for_keys_that_name_their_pair() -> None:
    maker = RequestMaker(1, dict.fromkeys(FILLS, b"dump"))
    for pair in PAIRS:
        assert {pair_of_key(key) for key in write_pairs.full_keys(pair, 0)} == {
            (pair.name, group) for group in ("full", "again")
        }
        requests = maker.requests(pair, 0, 2 * len(write_pairs.GROUPS))
        assert {request.label for request in requests} <= {pair.first.label, pair.second.label, "refill"}
        assert all(b"pairs:%s:0:" % pair.name.encode() in request.data for request in requests)
