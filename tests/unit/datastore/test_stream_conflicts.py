"""A merged stream command affects only the entries that its own side had."""

import pytest

from dynomite_mp.datastore.redis.key_conflicts import KeyConflicts
from dynomite_mp.protocol.log.entries import COMMAND, MODIFY, OVERWRITE
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

READ = "XREADGROUP GROUP g c STREAMS s >"
CASES = [
    # this side, the other side, and what merges it
    ("XADD s 5-1 f a", "XADD s 5-1 f b; XDEL s 5-1 1-0", "XADD s 5-2 f b; XDEL s 5-2 1-0"),
    ("XADD s 5-1 f a", "XADD s 3-0 f b; XDELEX s IDS 2 3 5-1 ACKED", "XADD s 5-2 f b; XDELEX s IDS 1 5-2 ACKED"),
    ("XADD s 5-1 f a", "XACK s g 1-0 5-1; XGROUP SETID s g $", "XACK s g 1-0; XGROUP SETID s g 5-0"),
    ("XADD s 5-1 f a", "XADD s MAXLEN ~ 1 9-0 f b; XTRIM s MINID 9", "XADD s MAXLEN ~ 2 9-0 f b; XTRIM s MINID 5-1"),
    ("XADD s 5-1 f a", "XADD s 3-0 f b; XTRIM s MAXLEN 0", "XADD s 5-2 f b; XTRIM s MAXLEN 2; XDEL s 5-2"),
    ("XSETID s 7-0", "XSETID s 6-0; XADD s 6-1 f b", "XADD s 7-1 f b"),
    ("XCLAIM s g d 0 2-0 JUSTID", f"{READ}; XCLAIM s g c 0 1-0 JUSTID", "XCLAIM s g c 0 1-0 JUSTID"),
    ("XDEL s 1-0", f"{READ}; XCLAIM s g c 0 2-0 JUSTID", "XGROUP SETID s g 2-0; XCLAIM s g c 0 2-0 JUSTID FORCE"),
    ("XADD s 5-1 f a; XDEL s 5-1", "DEL s", "DEL s; XADD s 5-1 f a; XDEL s 5-1"),
]


def writes(text):
    lines = [line.encode().split() for line in text.split(";")]
    return [(OVERWRITE if words[0] == b"DEL" else MODIFY, 0, (b"s",), request(*words), b"", 0) for words in lines]


def rules_after(own, merged=(), is_shared=True):
    rules = KeyConflicts()
    rules.note_fork(is_shared)
    for write in own:
        rules.note(20, write, False)
    for write in merged:
        rules.note(10, write, True)
    return rules


def text_of(merged):
    return "; ".join(b" ".join(words_in(write[COMMAND])).decode() for write in merged if write[COMMAND])


@pytest.mark.parametrize(("ours", "theirs", "expected"), CASES)
def test_rule(ours, theirs, expected):
    rules = rules_after(writes(ours))
    assert text_of(one for write in writes(theirs) for one in rules.merge(10, write, 0, 0)) == expected


def test_the_next_leader_finds_the_new_ids_in_the_log():
    own, first, second, deletion = writes("XADD s 5-0 f a; XADD s 3-0 f b; XADD s 4-0 f c; XDEL s 3-0 4-0")
    logged = []
    for write in (first, second, deletion):
        logged += rules_after([own], logged).merge(10, write, 0, 0)
    assert text_of(logged) == "XADD s 5-1 f b; XADD s 5-2 f c; XDEL s 5-1 5-2"


def test_a_side_that_began_empty_consumes_nothing():
    rules = rules_after([], is_shared=False)
    assert not any(rules.merge(10, one, 0, 0) for one in writes(f"{READ}; XCLAIM s g c 0 9-0 JUSTID; XACK s g 9-0"))
