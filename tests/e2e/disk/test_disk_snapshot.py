"""A snapshot has the keys of one moment, whatever is written while it is read."""

import random

import pytest

from dynomite_mp.datastore.disk_notices import SNAPSHOT
from tests.kit.cluster import many
from tests.kit.load.disk_store import missing_for, running_store
from tests.kit.nodes import wait_for

KEYS = 300
WRITES = ["RENAME s{} s{}", "DEL s{} l{}", "SET new{} {}", "LMOVE l{} moved{} LEFT LEFT", "HSET large f{} {}"]


def content(client, key):
    if key == b"large":
        flat = client.call("HGETALL", key)
        return dict(zip(flat[::2], flat[1::2], strict=True))
    return client.call("LRANGE", key, 0, -1) if key.startswith(b"l") else client.call("GET", key)


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb", "leveldb", "berkeleydb", "mysql"])
def test_later_writes_and_flushes_do_not_change_it(engine, tmp_path):
    if missing_for(engine):
        pytest.skip(missing_for(engine))
    rng, pages = random.Random(1), []
    with running_store(engine, tmp_path) as store, store.connect() as client, store.connect() as reader:
        for at in range(KEYS):
            many(client, [("SET", f"s{at}", at), ("RPUSH", f"l{at}", 1, 2), ("HSET", "large", f"f{at}", "v" * 200)])
        before = {key: content(client, key) for key in client.call("KEYS", "*")}
        wait_for(lambda: reader.call(SNAPSHOT, 0) == 1, 60, "the checkpoint")
        while not pages or pages[-1] is not None:
            if len(pages) in (0, 8, 12):
                many(client, [tuple(one.format(*rng.sample(range(KEYS), 2)).split()) for one in WRITES * 50])
                if len(pages) == 12:
                    client.call("FLUSHALL")
                store.checkpoint()
            pages.append(reader.call(SNAPSHOT, 30))
        for _, key, _, is_string, value in (one for page in pages[:-1] for one in page):
            assert client.call(*(("SET", key, value, "NX") if is_string else ("RESTORE", key, 0, value))) == b"OK"
        assert {key: content(client, key) for key in client.call("KEYS", "*")} == before
