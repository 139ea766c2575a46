"""Values that were probably meant in a larger unit."""

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.supervisor.reload import compare

BASE = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}


@pytest.mark.parametrize("key", ["timeout", "dyn_write_timeout", "drain_timeout_ms", "peer_silence_ms"])
def test_a_start_and_a_reload_warn_about_seconds(key):
    config, warning = build(BASE | {key: "30"}), f"{key}: 30 means 30 milliseconds; for 30 seconds, write 30000"
    assert warning in config.notes and warning in compare(build(BASE), config).lines


def test_a_size_without_its_unit_gets_a_warning():
    (warning,) = build(BASE | {"hint_log_bytes_max": "4096"}).warnings
    assert warning.endswith("write 4096mb")


def test_a_memory_limit_at_which_redis_stores_a_few_keys_gets_only_a_warning():
    (warning,) = build(BASE | {"datastore_maxmemory_bytes": "1m"}).warnings
    assert "1000000 leaves room for few keys" in warning


def test_usual_values_get_none():
    assert not build(BASE | {"timeout": "400", "datastore_sync_ms": "50", "drain_timeout_ms": "0"}).warnings
