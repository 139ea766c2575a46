"""Every public method of both DynoMemcache classes, and their errors, on three racks."""

import aiomcache
import pymemcache
import pytest

from dynomite_mp.client import DynoMemcache, State
from dynomite_mp.client.asyncio import DynoMemcache as AsyncDynoMemcache
from tests.kit.cluster import running_cluster
from tests.kit.load.either_client import KINDS, opened
from tests.kit.nodes import STATS_PORT

TWO_MB = b"x" * (2 << 20)


@pytest.fixture(scope="module")
def url():
    layout = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=4000) as cluster:
        cluster.wait_leading()  # an election would invalidate CAS ids
        yield f"dyno://{cluster.nodes[0].host}?admin_port={STATS_PORT}&manager_port=0"


class Recorded:
    """Remembers which methods were used."""

    def __init__(self, client):
        self._client, self.used = client, {"from_url"}

    def __getattr__(self, name):
        self.used.add(name)
        return getattr(self._client, name)


def public(kind):
    return {name for name in dir(kind) if not name.startswith("_")}


def use_shared_methods(cache):
    assert cache.set(b"k", b"1") and not cache.add(b"k", b"2") and cache.replace(b"k", b"3")
    assert cache.append(b"k", b"0") and cache.prepend(b"k", b"1") and cache.get(b"k") == b"130"
    assert (cache.incr(b"k", 5), cache.decr(b"k", 35)) == (135, 100)
    assert cache.cas(b"k", b"new", cache.gets(b"k")[1]) and cache.touch(b"k", 900)
    assert cache.gat(b"k", 900) == b"new" and cache.gat(b"none", 900, default=7) == 7
    value, token = cache.gats(b"k", 900)
    assert value == b"new" and cache.cas(b"k", b"newer", token) and cache.gats(b"none", 900) == (None, None)
    assert cache.gat(b"k", -1) == b"newer" and cache.get(b"k") is None
    assert cache.set(b"k", b"1") and cache.delete(b"k") and not cache.delete(b"k")
    assert cache.set(b"k", b"1") and cache.flush_all() in (True, None) and cache.get(b"k") is None
    assert cache.version()[:1].isdigit() and cache.stats()["pool"]["OperationFailure"] == 0
    ((address, _),) = cache.topology()["dc1"]["r2"].values()
    assert cache.drain(address) and list(cache.topology()["dc1"]["r2"].values()) == [(address, State.DRAINING)]
    cache.undrain(address)
    cache.close()


def test_every_method_of_the_sync_client(url):
    with opened("sync", url, "DynoMemcache", key_prefix=b"app:") as client:
        use_shared_methods(cache := Recorded(client))
        values = {"a": b"1", "b": b"2"}
        assert cache.set_many(values) == cache.set_multi(values, expire=900) == []
        assert cache.get_many(values) == cache.get_multi(iter(values)) == values and cache.get_many([]) == {}
        assert cache.gets_many(["a"])["a"][0] == b"1" and cache.delete_many(["a"]) and cache.delete_multi(["b"])
        assert cache.flush_all(noreply=False) and cache.flush_all(0, True) and cache.version()
        assert cache.check_key("k", b"app:") == b"app:k"
        cache.quit(), cache.disconnect_all()
        client["item"] = b"1"
        del client["item"]
        with pytest.raises(KeyError):
            client["item"]
    assert cache.used == public(DynoMemcache)
    assert public(pymemcache.Client) - cache.used == {"cache_memlimit", "raw_command", "shutdown"}


def test_every_method_of_the_asyncio_client(url):
    with opened("asyncio", url, "DynoMemcache") as client:
        use_shared_methods(cache := Recorded(client))
        assert cache.set(b"a", b"1") and cache.multi_get(b"a", b"none") == (b"1", None) and cache.multi_get() == ()
    assert cache.used == public(AsyncDynoMemcache) >= public(aiomcache.FlagClient)


MISTAKES = (
    ("get", b"a key"), ("set", b"k" * 251, b"1"), ("delete", b"line\n"), ("incr", b"a key", 1), ("gat", b"a key", 1),
    ("set", b"large", TWO_MB), ("add", b"large", TWO_MB), ("incr", b"text", 1), ("decr", b"text", 1),
    ("set", b"k", b"1", "soon"),
)  # fmt: skip
OF_AIOMCACHE = (
    ("get", "str"), ("get", 7), ("set", b"k", 7), ("incr", b"none"), ("multi_get", b"a", b"a"), ("get", b"flagged"),
)  # fmt: skip


@pytest.mark.parametrize("kind", KINDS)
def test_a_mistake_raises_the_error_of_the_library_and_blames_no_node(url, kind):
    error = pymemcache.MemcacheError if kind == "sync" else aiomcache.ClientException
    with opened("sync", url, "DynoMemcache") as writer:
        assert writer.set("flagged", b"1", flags=5)
        with pytest.raises(pymemcache.MemcacheIllegalInputError):
            writer.set_many({"fine": b"1", "a key": b"2"})
        assert writer.get("fine") is None
    with opened(kind, url, "DynoMemcache") as cache:
        assert cache.set(b"text", b"abc")
        for method, *args in MISTAKES + OF_AIOMCACHE * (kind == "asyncio"):
            with pytest.raises(error):
                getattr(cache, method)(*args)
            assert cache.get(b"text") == b"abc"
        stats = cache.stats()
    assert [(host["state"], host["error"]) for host in stats["hosts"].values()] == [("ACTIVE", 0)] * 3
    assert stats["pool"]["Retried"] == stats["pool"]["NumFailover"] == 0
