"""The writes that give a follower the leader's producer ids and delivery times. They need no Redis 8."""

from dynomite_mp.datastore.redis.stream_state import with_named_content
from dynomite_mp.datastore.redis.writes import Effects, row_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

ID = b"$4\r\n17-0\r\n"


def writes(effects, line, reply):
    words = line.split()
    made = effects.writes_of(0, row_of(words), words, request(*words), reply)
    return [b" ".join(words_in(write[3])) for write in made]


def test_a_producers_id_is_recorded_and_its_duplicate_changes_nothing():
    effects = Effects(lambda _: True, True)
    assert writes(effects, b"XADD s IDMP p i * f v", ID) == [b"XADD s 17-0 f v", b"XIDMPRECORD s p i 17-0"]
    assert writes(effects, b"XADD s IDMP p i * f v", ID) == []


def test_equal_content_gets_the_same_id_in_any_order():
    first, same, other = (
        words_in(with_named_content(request(*b"XADD s MAXLEN ~ 9 IDMPAUTO p *".split(), *fields.split())))[5:8]
        for fields in (b"a 1 b 2", b"b 2 a 1", b"a 2 b 1")
    )
    assert first == same != other and first[:2] == [b"IDMP", b"p"]


def test_a_claim_has_the_leaders_time():
    effects = Effects(lambda _: True, True)
    effects.now_ms = 5000
    (claim,) = writes(effects, b"XCLAIM s g c 0 17-0 IDLE 300 JUSTID", b"*1\r\n" + ID)
    assert claim.endswith(b" TIME 4700")
