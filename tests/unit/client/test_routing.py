"""To whom a command goes. `dyno_N` in a name is that defect of Netflix' Java client."""

import random

import pytest

from dynomite_mp.client import DynoUnsupportedError, hashing
from dynomite_mp.client.shapes import shape_of
from dynomite_mp.membership.token import hash_key
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.requests import request
from tests.models.token_model import murmur, of_database


@pytest.mark.parametrize("name", hashing.IN_PYTHON)
def test_python_hashes_as_the_server_does(name):
    source = random.Random(1)
    keys = [source.randbytes(source.randrange(40)) for _ in range(5000)]
    assert [hashing.IN_PYTHON[name](key) for key in keys] == [hash_key(name, key) for key in keys]
    assert [hashing.murmur(key) for key in (b"", b"foo", "café".encode())] == [0, 3303027599, 3658586143]
    assert all(hashing.database_token(number) == hash_key(name, named(number, b"k")) for number in range(1, 16))


@pytest.mark.parametrize(
    ("key", "hashed"),
    [(b"a{b}c", b"b"), (b"abc", b"abc"), (b"a{}c", b"a{}c"), (b"}{\xff}{x}", b"\xff"), (b"{a", b"{a")],
)
def test_dyno_2_a_key_without_a_tag_is_hashed_whole(key, hashed):
    assert hashing.tokens_by("murmur", "{}")(key) == murmur(hashed)


@pytest.mark.parametrize(
    "line",
    [
        "GET|a", "MSET|a|1|b|2", "BLPOP|a|b|0", "EVAL|x|2|a|b|c", "EVAL|x|0|a", "ZUNIONSTORE|d|2|a|b", "ZUNION|1|a",
        "XINFO STREAM|a", "OBJECT|encoding|a", "XREAD|COUNT|1|STREAMS|a|b|0|0", "BITOP|AND|d|a", "MEMORY USAGE|a",
        "XREADGROUP|GROUP|streams|c|STREAMS|a|>", "PING", "SCRIPT LOAD|x", "XGROUP CREATE|a|g|$",
    ],
)  # fmt: skip
def test_keys_are_those_that_the_server_finds(line):
    args = line.split("|")
    found = frame_keys(request(*line.replace(" ", "|").split("|"))).keys
    assert sorted(key.encode() for key in shape_of(args).keys_in(args)) == sorted(found)


@pytest.mark.parametrize(
    ("line", "holds"),
    [
        ("GET a", True), ("SET a nx EX 1", True), ("SET a 1 NX", False), ("SET a 1 get", False), ("INCR a", False),
        ("RESTORE a 0 x", False), ("RESTORE a 0 x REPLACE", True), ("JSON.SET a . 1", False), ("EVAL x 0", False),
        ("PUBLISH a b", False), ("SCAN 0", True), ("FLUSHDB", False),
    ],
)  # fmt: skip
def test_what_may_be_sent_twice(line, holds):
    assert shape_of(line.split()).is_repeatable(line.split()) is holds


def test_dyno_17_each_key_goes_to_its_owner_in_the_home_rack_whatever_the_names(played, connect):
    client = connect(rack="b")
    for number in range(40):
        client.set(f"k{number}", number)
        assert played.asked() == played.owners(f"k{number}")[1:2]
    assert client.stats()["pool"]["ConnectionCreated"] == 2


@pytest.mark.parametrize(("beside", "place"), [(0, 0), (-1, 1), (1, 0)])
def test_a_token_owns_itself_and_what_is_below(played, connect, beside, place):
    played.nodes[0].token, played.nodes[1].token = murmur(b"foo") + beside, 5
    connect().get("foo")
    assert played.asked() == [played.nodes[place]]


def test_dyno_15_without_a_rack_it_is_that_of_the_seed(played, connect):
    client = connect(f"dyno://localhost:{played.rack('c')[1].port}", rack="")
    client.mget([f"k{number}" for number in range(20)])
    assert played.asked() == played.rack("c")
    assert len({host.rack for host in client.owners("k")}) == len(client.owners("k")) == 3


def test_without_affinity_clients_spread_over_the_racks(played, connect):
    assert len({connect(rack_affinity=False).owners("k")[0].rack for _ in range(16)}) > 1


def test_round_robin(played, connect):
    client = connect(token_aware=False)
    client.get("k"), client.get("k")
    assert played.asked() == played.rack("a")


def test_commands_of_several_keys_are_cut_and_stitched(played, connect):
    client, values = connect(), {f"k{number}": b"%d" % number for number in range(30)}
    assert client.mset(values) is True
    assert client.mget(["none", *values, "k3"]) == [None, *values.values(), b"3"]
    assert client.delete(*values, "none") == 30
    for node in played.rack("a"):
        keys = [key for words in node.heard for key in words[1 :: 2 if words[0] == b"MSET" else 1]]
        assert keys and all(node in played.owners(key) for key in keys)


@pytest.mark.parametrize("database", [1, 2])
def test_a_database_has_one_owner_and_its_pipelines_are_transactions(played, connect, database):
    client = connect(db=database)
    client.mset({f"k{number}": 1 for number in range(20)})
    assert client.pipeline().get("k1").get("k2").execute() == [b"1", b"1"]
    owner = min(played.rack("a"), key=lambda node: (node.token < of_database(database), node.token))
    assert [words[0] for words in owner.heard] == [b"MSET", b"MULTI", b"GET", b"GET", b"EXEC"]
    assert played.asked() == [owner]


def test_select_would_change_a_shared_connection(connect):
    with pytest.raises(DynoUnsupportedError, match="db="):
        connect().select(1)


@pytest.mark.parametrize("away", [(), (0,), (0, 1), (0, 1, 2), (0, 1, 2, 5)])
def test_dyno_5_and_12_all_keys_once_where_each_node_tells_its_own(played, connect, away):
    played.more = {"cluster_mode": "slots"}
    played.data = {b"k%d" % number: b"" for number in range(25)}
    client = connect()
    client.ping()
    for place in away:
        played.nodes[place].stop()
    assert sorted(client.keys()) == sorted(played.data)
    assert client.dbsize() == 25
    assert sorted(client.scan_iter()) == sorted(played.data)


def test_racks_that_are_cut_differently_do_not_count_a_key_twice(played, connect):
    played.more, played.nodes[2].token = {"cluster_mode": "slots"}, 2**29
    played.data = {b"k%d" % number: b"" for number in range(50)}
    assert connect().dbsize() == 50


def test_a_level_is_said_on_every_connection(played, connect):
    connect(consistency="DC_QUORUM").get("k")
    assert played.owners("k")[0].heard[-2:] == [[b"DYNO_CONFIG:CONN_CONSISTENCY", b"DC_QUORUM"], [b"GET", b"k"]]
