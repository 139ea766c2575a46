"""The short form of `make accept TOPIC=log_differential`, for memcached and two disk engines."""

import shutil

import pytest

from tests.kit.scenarios import differential, memcached_differential

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("engine", "seed"), [("lmdb", 1), ("rocksdb", 2)])
def test_random_pipelines_on_disk_get_the_replies_of_one_server(engine, seed):
    assert differential.run(engine, 1200, seed)[1] == []


@pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
def test_random_pipelines_get_the_replies_of_one_memcached():
    assert memcached_differential.run(2400, 1)[1] == []
