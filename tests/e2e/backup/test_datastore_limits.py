"""Keys at a datastore's limits are restored, and keys beyond them are refused before any key is deleted."""

import random
import shutil

import pytest

from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.transfers import at, fails, succeeds

ITEM_BYTES = 1 << 20
NOISE = random.Random(0).randbytes(ITEM_BYTES)


@pytest.fixture(scope="module")
def redis():
    with running_cluster({"dc1": {"r1": "o"}}) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def memcached():
    if not shutil.which("memcached"):
        pytest.skip("memcached is not installed")
    with running_cluster({"dc1": {"r1": "o"}}, data_store=1) as cluster:
        yield cluster.nodes[0]


def back_up(node, location, commands):
    with node.connect(30) as link:
        kit.run(link, [("FLUSHALL",), *commands])
    succeeds("backup", "create", location, *at(node))


def replacing(tmp_path, redis, memcached, commands):
    """Put the backup `old` into memcached. Return the command that replaces it by the result of these commands."""
    back_up(redis, tmp_path / "old", [("SET", "old", 1)])
    succeeds("restore", tmp_path / "old", "--replace", *at(memcached))
    back_up(redis, tmp_path / "new", commands)
    return "restore", tmp_path / "new", "--replace", *at(memcached)


@pytest.mark.parametrize(
    ("key", "value"), [("k" * 200, NOISE[150:]), ("page", b"<td>0</td>" * 200_000)], ids=["long name", "compressed"]
)
def test_an_item_that_is_too_large_is_found_before_any_is_deleted(tmp_path, redis, memcached, key, value):
    others = [("SET", number, NOISE[:20_000]) for number in range(50)]  # as large as the compressed value
    command = replacing(tmp_path, redis, memcached, [*others, ("SET", key, value)])
    assert "nothing was changed, because 1 keys" in fails(*command)
    succeeds("restore", tmp_path / "old", "--verify-only", *at(memcached))


def test_an_item_that_just_fits_is_restored(tmp_path, redis, memcached):
    succeeds(*replacing(tmp_path, redis, memcached, [("SET", "k", NOISE[70:])]), "--verify")


@pytest.mark.parametrize(("target", "last_ms"), [("redis", 2**63 - 1), ("memcached", (2**31 - 1) * 1000)])
def test_shift_expiry_stops_at_the_last_time_of_the_datastore(tmp_path, redis, request, target, last_ms):
    back_up(redis, tmp_path / "b", [("SET", "k", 1, "PXAT", last_ms)])
    succeeds("restore", tmp_path / "b", "--replace", "--shift-expiry", "--verify", *at(request.getfixturevalue(target)))
