"""A full sync copies values between datastores that read the same DUMP payload differently."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest

from dynomite_mp.datastore import managed
from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import wait_for
from tests.kit.rdb_values import servers

AMBIGUOUS = b"x" * 16378  # servers encode the length of such a listpack element differently


def check_full_sync_of_last_node(prepare):
    with running_cluster(LAYOUTS["1x3"], prepare=prepare) as cluster:
        cluster.wait_leading()
        first, _, last = cluster.nodes
        with first.connect() as client:
            assert client.call("XADD", "s", 1, "a", AMBIGUOUS) == b"1-0"
            assert client.call("RPUSH", "l", AMBIGUOUS, "b") == 2
        cluster.wait_equal()
        last.stop()
        shutil.rmtree(Path(last.conf["data_dir"], "datastore"))
        last.start()
        cluster.wait_leading()
        cluster.wait_equal()
        with last.store() as store:
            assert store.call("XRANGE", "s", "-", "+") == [[b"1-0", [b"a", AMBIGUOUS]]]
            assert store.call("LRANGE", "l", 0, -1) == [AMBIGUOUS, b"b"]


@pytest.mark.parametrize("on_disk", [slice(2, 3), slice(0, 2)], ids=["to disk", "from disk"])
def test_between_redis_and_a_disk_engine(on_disk):
    with contextlib.closing(Engines()) as engines:
        check_full_sync_of_last_node(lambda nodes: engines.giving(["lmdb"])(nodes[on_disk]))


@pytest.fixture
def with_redis_8():
    found = [one.path for one in map(managed.identify, servers()) if one.name == "redis" and one.version >= (8,)]
    if not found:
        pytest.skip("it needs Redis 8; see `make tools`")
    path = f"{Path(found[-1]).parent}:{os.environ['PATH']}"
    return lambda nodes: nodes[-1].environ.update(PATH=path)


def test_from_an_older_redis_to_redis_8(with_redis_8):
    check_full_sync_of_last_node(with_redis_8)


@pytest.mark.parametrize("copier", ["sync", "repair", "copy"])
def test_to_a_redis_8_that_does_not_check_payloads(with_redis_8, copier):
    with running_cluster(LAYOUTS["1x3"], prepare=with_redis_8, peer_silence_ms=2000) as cluster:
        cluster.wait_leading()
        first, _, last = cluster.nodes
        last.restart()  # so that it follows
        cluster.wait_leading()
        assert first.call("XADD", "s", 1, "a", AMBIGUOUS) == b"1-0"
        assert first.call("RPUSH", "l", AMBIGUOUS, "b") == 2
        cluster.wait_equal()
        with last.store() as store:
            assert store.call("CONFIG", "SET", "sanitize-dump-payload", "no") == b"OK"
            if copier == "sync":
                store.call("FLUSHALL")
                wait_for(lambda: store.call("EXISTS", "s") == 1, 30, "the stream")
                assert store.call("XRANGE", "s", "-", "+") == [[b"1-0", [b"a", AMBIGUOUS]]]
            elif copier == "repair":
                store.call("DEL", "l")
                first.command("repair", "--conf", str(first.conf_path))
            else:
                assert first.call("COPY", "l", "l", "DB", 1) == 1
                store.call("SELECT", 1)
            wait_for(lambda: store.call("EXISTS", "l") == 1, 30, "the list")
            assert store.call("LRANGE", "l", 0, -1) == [AMBIGUOUS, b"b"]
