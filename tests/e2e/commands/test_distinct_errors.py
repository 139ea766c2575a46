"""With `distinct_errors` a node's own errors begin with DYNO, for clients that throw nothing for ERR."""

import signal

import hiredis
import pytest
import redis

from dynomite_mp.client.errors import fate_of
from dynomite_mp.errors import Fate
from tests.kit.cluster import running_cluster
from tests.kit.nodes import CLIENT_PORT, wait_for


def test_only_errors_that_no_redis_would_give_change_and_a_reload_takes_that_back() -> None:
    with running_cluster({"dc1": {"rack1": "oo"}}, distinct_errors="true") as cluster:
        asked, other = cluster.nodes
        here, there = cluster.key_of(asked), cluster.key_of(other)
        like_an_error = b"-ERR Peer: a value"
        steps = [
            (("SET", there, like_an_error), b"OK"),
            (("RENAME", here, there), "DYNO dynomite-mp: the keys of this command belong to different nodes"),
            (("INCR", there), "ERR value is not an integer"),
            (("GET",), "ERR wrong number of arguments"),
            (("GET", there), like_an_error),
            (("SWAPDB", 1, 2), "DYNO dynomite-mp: databases live on different nodes"),
        ]
        with asked.connect() as client:
            client.send_raw(b"".join(hiredis.pack_command(words) for words, _ in steps))
            for words, wanted in steps:
                reply = client.reply()
                assert reply == wanted if isinstance(wanted, bytes) else str(reply).startswith(wanted), (words, reply)
        other.stop()
        with redis.Redis(asked.host, CLIENT_PORT) as client, pytest.raises(redis.ResponseError) as raised:
            client.get(there)
        assert str(raised.value).startswith("DYNO Peer: ")
        assert fate_of(raised.value) & Fate.AWAY
        with redis.Redis(asked.host, CLIENT_PORT) as client:
            replies = client.pipeline().incr(there).get(there).execute(raise_on_error=False)
            assert [str(reply)[:5] for reply in replies] == ["DYNO "] * 2
            assert client.pipeline().incr(here).get(here).execute() == [1, b"1"]
        asked.conf["distinct_errors"] = "false"
        asked.write_conf()
        asked.signal(signal.SIGHUP)
        wait_for(lambda: str(asked.call("GET", there)).startswith("ERR Peer: "), 10, "the setting to be taken")
