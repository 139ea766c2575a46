"""Pipelines: split by owner, stitched in order, and only what has failed again."""

import pytest
import redis

from dynomite_mp.client import PipelineKeyError, UnknownOutcomeError
from dynomite_mp.errors import WIRE_ERRORS
from tests.unit.client.played_nodes import CLOSE


def executed(client, commands, raise_on_error=True, **options):
    pipeline = client.pipeline(**options)
    for words in commands:
        pipeline.execute_command(*words)
    return pipeline.execute(raise_on_error)


@pytest.mark.parametrize("at_once", [7, 1000])
def test_replies_stand_in_their_places(played, connect, at_once):
    commands = [("INCRBY", f"k{number % 10}", 1) for number in range(100)]
    client = connect(batch_commands=at_once, max_connections=1)
    found = executed(client, [*commands, ("MGET", "k1", "k2", "k3", "k4")])
    assert found == [*(number // 10 + 1 for number in range(100)), [b"10"] * 4]
    assert played.asked() == played.rack("a")


def test_only_what_had_no_reply_goes_to_the_next_rack(played, connect):
    client, own = connect(), played.nodes[0]
    keys = [f"k{number}" for number in range(60)]
    played.data = {key.encode(): key.encode() for key in keys}
    its = [key.encode() for key in keys if own in played.owners(key)]
    own.instead = lambda words: CLOSE if words == [b"GET", its[10]] else None
    assert executed(client, [("GET", key) for key in keys]) == list(played.data.values())
    (again,) = [[words[1] for words in node.heard] for node in played.nodes[2:] if node.heard]
    assert len(again) >= len(its) - 10 and again == its[-len(again) :]  # a reset may take unread replies with it
    assert client.stats()["pool"]["Retried"] == len(again)


def test_what_is_unknown_is_said_in_its_place(played, connect):
    """The read would show the write behind it."""
    own = played.nodes[0]
    (first, second, third), (other,) = played.keys_of(own, 3), played.keys_of(played.nodes[1])
    own.instead = lambda words: CLOSE if words[0] == b"INCRBY" else None
    commands = [("INCRBY", first, 1), ("SET", other, 1), ("GET", second), ("SET", second, 2), ("GET", third)]
    with pytest.raises(UnknownOutcomeError, match="Command # 1") as caught:
        executed(connect(), commands)
    kinds = [isinstance(one, UnknownOutcomeError) or one for one in caught.value.partial_results]
    assert kinds == [True, True, True, True, None]
    assert [type(one) for one in caught.value.partial_results[1::2]] == [bool, bool]
    assert played.data[first.encode()] == b"1"


def test_a_refused_write_does_not_go_behind_a_later_one(played, connect):
    played.owners("k")[0].instead = lambda words: WIRE_ERRORS["no_lead"].line if words[-1] == b"old" else None
    refused, stored = executed(connect(), [("SET", "k", "old"), ("SET", "k", "new")], raise_on_error=False)
    assert isinstance(refused, redis.ResponseError) and stored is True
    assert played.data == {b"k": b"new"}


def test_an_error_reply_is_a_result(connect):
    with pytest.raises(redis.ResponseError, match="Command # 2") as caught:
        executed(connect(), [("SET", "a", 1), ("LLEN", "a"), ("GET", "a")])
    assert caught.value.partial_results[::2] == [True, b"1"]


def test_a_command_without_a_key_keeps_its_place(connect):
    """A played node answers PUBLISH with the number of all keys."""
    writes = [[("SET", f"k{ten}{one}", 1) for one in range(10)] + [("PUBLISH", "c", "m")] for ten in range(3)]
    assert executed(connect(), [words for some in writes for words in some])[10::11] == [10, 20, 30]


def test_a_pinned_pipeline_has_one_host_and_one_attempt(played, connect):
    client, own = connect(), played.nodes[0]
    keys = played.keys_of(own, 2)
    assert executed(client, [("PING",), *(("SET", key, 1) for key in keys)], pin=True) == [True] * 3
    with pytest.raises(PipelineKeyError):
        executed(client, [("GET", keys[0]), ("GET", *played.keys_of(played.nodes[1]))], pin=True)
    own.instead = lambda words: CLOSE if words[0] == b"GET" else None
    with pytest.raises(UnknownOutcomeError):
        executed(client, [("GET", keys[0])], pin=True)
    assert played.asked() == [own]


@pytest.mark.parametrize("watches", [False, True])
def test_a_transaction_is_never_sent_twice(played, connect, watches):
    """To redis-py a connection that ends while keys are watched is a change of them, after which it begins again."""
    client, (own, *others) = connect(), played.owners("k")
    client.ping()
    own.stop()
    for node in others:
        node.instead = lambda words: CLOSE if words[0] == b"EXEC" else None
    pipeline = client.pipeline(transaction=True)
    if watches:
        pipeline.watch("k")
        assert pipeline.get("k") is None
        pipeline.multi()
    with pytest.raises(UnknownOutcomeError):
        pipeline.incr("k").execute()
    assert played.data == {b"k": b"1"} and played.asked() in (others[:1], others[1:])
    assert sum(host["busy"] for host in client.stats()["hosts"].values() if host["rack"] != "a") <= 1  # its check
