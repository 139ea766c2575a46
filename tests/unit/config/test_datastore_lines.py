"""Lines of redis.conf, and sizes as redis.conf writes them."""

import pytest

from dynomite_mp.config.datastore_lines import arguments_of
from dynomite_mp.config.reading import ConfigErrors, build

BASE = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [("4gb", 4 << 30), ("4G", 4 * 10**9), ("512 MiB", 512 << 20), ("16Gi", 16 << 30), ("1kb", 1024), ("77", 77)],
)
def test_a_size_may_have_a_unit(text, size_bytes):
    assert build(BASE | {"spill_limit_bytes": text}).spill_limit_bytes == size_bytes


def test_a_line_is_split_like_one_of_redis_conf():
    assert arguments_of('Notify-Keyspace-Events ""') == ["--notify-keyspace-events", ""]
    assert arguments_of("latency-tracking-info-percentiles 50 99")[1:] == ["50", "99"]


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ({"datastore_maxmemory_bytes": "1.5gb"}, "such as 4gb"),
        ({"datastore_maxmemory_bytes": "4096"}, "only 4096 bytes"),
        ({"datastore_maxmemory_bytes": "4 parsecs"}, "such as 4gb"),
        ({"datastore_maxmemory_bytes": "9" * 30 + "tb"}, "is not a number"),
        ({"datastore_config": ["MaxMemory 1gb"]}, "use datastore_maxmemory_bytes"),
        ({"datastore_config": ["hz 20 --port 6379"]}, "one line of redis.conf"),
        ({"datastore_config": ["hz"]}, "one line of redis.conf"),
        ({"datastore_config": ['hz "20']}, "no closing quotation"),
        ({"datastore_config": ["hz 20"], "servers": ["127.0.0.1:6379:1"]}, "only a managed Valkey or Redis"),
        ({"sentinel_password": "secret"}, "set sentinel_listen"),
        ({"sentinel_masters": "my master"}, "without spaces"),
    ],
)
def test_a_wrong_value_is_refused_with_what_to_do(values, complaint):
    with pytest.raises(ConfigErrors, match=complaint):
        build(BASE | values)
