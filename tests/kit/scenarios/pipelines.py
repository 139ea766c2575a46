"""Pipelines that mix writes of one shard with other commands."""

from collections.abc import Sequence
from typing import Any, Final

import hiredis

from tests.kit.nodes import Node, Resp

Command = tuple[str | int, ...]

LENGTH: Final = 600
INCR: Final = ("INCR", "n")
MIXES: Final[dict[str, list[Command]]] = {
    "INCR alone": [INCR],
    "GET": [INCR, ("GET", "n")],
    "GET first": [("GET", "n"), INCR],
    "GET of another key": [INCR, ("GET", "m")],
    "MGET": [INCR, ("MGET", "n", "m")],
    "SET and GET": [("SET", "n", 1), ("GET", "n")],
    "SET and MGET": [("SET", "n", 1), ("MGET", "n", "m")],
    "SET and INCR": [("SET", "n", 1), INCR],
    "SET, other GET and DEL": [("SET", "n", 1), ("GET", "m"), ("DEL", "a", "b")],
    "MSET": [INCR, ("MSET", "a", 1, "b", 2)],
    "DEL of two keys": [INCR, ("DEL", "a", "b")],
    "RENAME": [INCR, ("RENAME", "n", "m")],
    "EXPIRE": [INCR, ("EXPIRE", "n", 1000), ("EXISTS", "n", "m")],
    "hash": [("HSET", "h", "f", 1), ("HGETALL", "h")],
    "HSCAN": [("HSET", "h", "f", 1), ("HSCAN", "h", 0)],
    "list": [("LPUSH", "a", 1), ("RPOPLPUSH", "a", "b"), ("LLEN", "b")],
    "SPOP": [("SADD", "s", 1), ("SPOP", "s")],
    "XREAD": [INCR, ("XREAD", "STREAMS", "x", 0)],
    "EVAL of two keys": [INCR, ("EVAL", "return redis.call('INCR', KEYS[2])", 2, "a", "b")],
    "EVAL without keys": [INCR, ("EVAL", "return 1", 0)],
    "EVAL_RO": [INCR, ("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "n")],
    "MULTI": [("MULTI",), INCR, ("INCR", "m"), ("EXEC",), ("GET", "n")],
    "MULTI that reads": [INCR, ("MULTI",), ("GET", "n"), ("EXEC",)],
    "MULTI with PUBLISH": [("MULTI",), INCR, ("PUBLISH", "channel", "x"), ("EXEC",)],
    "MULTI with EVAL": [("MULTI",), INCR, ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "a"), ("EXEC",)],
    "PUBLISH": [INCR, ("PUBLISH", "channel", "x")],
    "PING": [INCR, ("PING",)],
    "ECHO": [INCR, ("ECHO", "x")],
    "two databases": [("SELECT", 1), INCR, ("GET", "n"), ("SELECT", 0), INCR, ("GET", "n")],
}


def packed(mix: Sequence[Command]) -> bytes:
    """Return LENGTH commands."""
    assert LENGTH % len(mix) == 0
    return b"".join(map(hiredis.pack_command, mix)) * (LENGTH // len(mix))


def replies_to(client: Resp, pipeline: bytes) -> list[Any]:
    client.send_raw(pipeline)
    return [client.reply() for _ in range(LENGTH)]


def entries(leader: Node) -> int:
    """Return how many transactions its datastore has executed."""
    with leader.store() as store:
        return int(store.call("INFO", "commandstats").partition(b"cmdstat_exec:calls=")[2].partition(b",")[0])
