"""What is read from a record of the log of missed writes."""

import pytest

from dynomite_mp.compat.fanout.missed_write import MissedWrite
from dynomite_mp.ipc import messages
from dynomite_mp.protocol.redis.requests import request

OVERWRITE, COMMUTE = 1, 2
MISSED, REFUSED = 0, 2


def missed(*words: bytes, kind: int = MISSED, timestamp: int = 5, conflict_class: int = OVERWRITE, number: int = 1):
    payload = messages.encode(
        messages.HINT, kind, "127.0.0.2:8101", 9, 3, 0, number, timestamp, conflict_class, 77, request(*words)
    )
    return MissedWrite(payload, 1)


def test_overwrites_of_the_same_keys_have_one_name():
    first, second = missed(b"SET", b"k", b"1"), missed(b"SET", b"k", b"2", timestamp=6, number=2)
    assert first.name == second.name
    assert second.is_newer(first)
    assert not first.is_newer(second)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (missed(b"SET", b"k", b"1"), missed(b"SET", b"l", b"1")),
        (missed(b"MSET", b"ab", b"1", b"c", b"1"), missed(b"MSET", b"a", b"1", b"bc", b"1")),
        (missed(b"INCR", b"k", conflict_class=COMMUTE), missed(b"INCR", b"k", conflict_class=COMMUTE, number=2)),
        (missed(b"INCR", b"k", conflict_class=COMMUTE), missed(b"SET", b"k", b"1")),
    ],
)
def test_others_have_names_of_their_own(one, other):
    assert one.name != other.name


def test_a_write_names_its_keys():
    assert missed(b"MSET", b"a", b"1", b"b", b"2").keys == (b"a", b"b")
    nothing = missed(b"FLUSHALL")
    assert (nothing.keys, nothing.name, nothing.is_resent) == ((), b"", False)


def test_what_was_refused_or_has_no_timestamp_is_copied():
    assert missed(b"SET", b"k", b"1").is_resent
    assert not missed(b"SET", b"k", b"1", kind=REFUSED).is_resent
    assert not missed(b"SET", b"k", b"1", timestamp=0).is_resent
