"""Which names and keys let two nodes talk."""

import msgpack
import pytest

from dynomite_mp.protocol.dnode.introduction import ClusterIdentity, Greeting, Refusal, greeting_in
from dynomite_mp.protocol.redis.requests import request

CHALLENGE, NONCE = b"c" * 16, b"n" * 16


def meet(one, other):
    claim, reply = other.welcome(one.hello(CHALLENGE, NONCE), CHALLENGE)
    return claim, one.welcomed(reply, CHALLENGE, NONCE)


@pytest.mark.parametrize("field", ["names", "keys"])
@pytest.mark.parametrize("old", ["", "old"])
def test_neighbouring_steps_of_a_change_meet_and_others_do_not(field, old):
    steps = [ClusterIdentity(**{field: entries}) for entries in ((old,), (old, "new"), ("new", old), ("new",))]
    for here, one in enumerate(steps):
        for there, other in enumerate(steps):
            if abs(here - there) > 1:
                with pytest.raises(Refusal, match=f"cluster_{field[:-1]} differs"):
                    other.welcome(one.hello(CHALLENGE, NONCE), CHALLENGE)  # the accepting node knows it too
            else:
                claims = [(claim.name, claim.key) for claim in meet(one, other)]
                assert claims == [(node.names[0], node.keys[0]) for node in (one, other)]


def test_a_proof_holds_for_one_challenge_and_shows_no_key():
    node = ClusterIdentity(keys=("hunter2",))
    hello = node.hello(CHALLENGE, NONCE)
    assert b"hunter2" not in hello
    with pytest.raises(Refusal):
        node.welcome(hello, b"another")
    with pytest.raises(Refusal):
        node.welcomed(node.welcome(hello, CHALLENGE)[1], CHALLENGE, b"another")


def test_an_earlier_release_passes_unless_the_cluster_has_a_name():
    unknown = b"-ERR unknown command 'DYNO'\r\n"
    assert ClusterIdentity(keys=("key",)).welcomed(unknown, b"", NONCE).key is None
    assert ClusterIdentity(names=("name", "")).welcomed(unknown, b"", NONCE).key is None
    with pytest.raises(Refusal, match="does not say its cluster_name"):
        ClusterIdentity(names=("name",)).welcomed(unknown, b"", NONCE)


@pytest.mark.parametrize(
    "fields",
    [1, [], [[], [], b"", "", ""], [[""], [1], b"", "", ""], ["a", [b""], b"", "", ""], [[""], [b""], 1, 2, 3]],
)
def test_a_malformed_hello_is_refused(fields):
    for payload in (msgpack.packb(fields), b"\xc1"):
        with pytest.raises(Refusal, match="cannot be read"):
            ClusterIdentity().welcome(request(b"DYNO", b"HELLO", payload), b"")


def test_the_greeting_is_a_pong_to_other_nodes():
    greeting = Greeting(CHALLENGE, takes_tls=True)
    assert greeting.reply().startswith(b"+PONG") and greeting_in(greeting.reply()) == greeting
    assert greeting_in(b"+PONG\r\n") is None
