"""Commands that move an element between keys, as the other replicas are told of them."""

import pytest

from dynomite_mp.protocol.redis.moves import moved
from dynomite_mp.protocol.redis.requests import request


def words(line: str) -> bytes:
    return request(*line.split())


@pytest.mark.parametrize(
    ("line", "reply", "wanted"),
    [
        ("RPOPLPUSH a b", b"$1\r\nx\r\n", ["LPUSH b x", "RPOP a"]),
        ("LMOVE a b left right", b"$2\r\nxy\r\n", ["RPUSH b xy", "LPOP a"]),
        ("LMOVE a b RIGHT LEFT", b"$1\r\nx\r\n", ["LPUSH b x", "RPOP a"]),
        ("SMOVE a b x", b":1\r\n", ["SADD b x", "SREM a x"]),
        ("SMOVE a b x", b":0\r\n", []),
        ("RPOPLPUSH a b", b"$-1\r\n", []),
        ("RPOPLPUSH a b", b"_\r\n", []),
    ],
)
def test_each_key_has_a_request(line: str, reply: bytes, wanted: list[str]) -> None:
    assert moved(words(line), reply) == b"".join(map(words, wanted))


def test_an_empty_element_is_one() -> None:
    assert moved(words("RPOPLPUSH a b"), b"$0\r\n\r\n") == request("LPUSH", "b", "") + words("RPOP a")


def test_other_commands_are_not_meant() -> None:
    assert moved(words("LPUSH a b"), b":1\r\n") is None


def test_a_move_within_one_key_never_empties_it():
    assert moved(words("LMOVE a a LEFT RIGHT"), b"$1\r\nx\r\n") == words("RPUSH a x") + words("LPOP a")
    assert moved(words("SMOVE a a x"), b":1\r\n") == words("SADD a x")
