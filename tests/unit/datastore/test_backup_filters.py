"""A backup's connection passes the commands that read, in any split, and nothing else."""

import pytest

from dynomite_mp.datastore.backup_filters import Forbidden, MemcachedFilter, RedisFilter
from dynomite_mp.protocol.redis.requests import request


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (RedisFilter, request("select", 1) + request("DUMP", b"a\r\nkey") + request("FUNCTION", "LIST", "WITHCODE")),
        (MemcachedFilter, b"stats\r\nlru_crawler metadump hash\r\nmg key v f t u\r\nmg YQ== v f t u b\r\n"),
    ],
)
def test_reads_pass_unchanged(kind, data):
    allow = kind()
    assert kind()(data) == b"".join(allow(bytes([byte])) for byte in data) == data


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (RedisFilter, request("DUMP", "a") + request("DEL", "a")),
        (RedisFilter, request("FUNCTION", "RESTORE", "payload")),
        (RedisFilter, b"FLUSHALL\r\n"),
        (RedisFilter, b"*x\r\n"),
        (MemcachedFilter, b"flush_all\r\n"),
        (MemcachedFilter, b"stats reset\r\n"),
        (MemcachedFilter, b"mg key v f t u T1\r\n"),
        (MemcachedFilter, b"x" * 1000),
    ],
)
def test_anything_else_is_refused(kind, data):
    with pytest.raises(Forbidden):
        kind()(data)
