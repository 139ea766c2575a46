"""Clients and caches of memcached, told nothing but an address; each checks its results."""

import asyncio
import sys

HOST, PORT, ROUNDS = sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
SERVER = f"{HOST}:{PORT}"


def with_pymemcache():
    from pymemcache.client.base import Client

    client = Client((HOST, PORT))  # it says noreply wherever it can
    for number in range(ROUNDS):
        values = {f"p{number}:{place}": b"%d" % place for place in range(9)}
        key = next(iter(values))
        client.set_many(values, expire=100)
        assert client.get_many([*values, "absent"]) == values
        client.append(key, b"1")
        assert client.incr(key, 4) == 5 and not client.add(key, b"x", noreply=False)
        _, token = client.gets(key)
        assert client.cas(key, b"a", token) and client.cas(key, b"b", token) is False
        client.touch(key, -1)
        client.delete_many(list(values)[1:])
        assert client.get_many(values) == {}
    assert client.stats()[b"curr_connections"] >= 1 and client.version().startswith(b"1.")


def with_pylibmc(binary=False):
    import pylibmc

    client = pylibmc.Client([SERVER], binary=binary, behaviors={"cas": True, "tcp_nodelay": True})
    for number in range(ROUNDS):
        values = {f"l{number}:{place}": {"place": place} for place in range(9)}
        key = next(iter(values))
        assert client.set_multi(values) == [] and client.get_multi(list(values)) == values
        assert client.cas(key, 1, client.gets(key)[1]) and client.incr(key) == 2
        assert client.delete_multi(list(values)) and client.get(key) is None
    assert client.get_stats()


def with_pylibmc_binary():
    with_pylibmc(binary=True)


def with_aiomcache():
    import aiomcache

    async def one(client, key):
        assert await client.add(key, b"1") and await client.prepend(key, b"4") and await client.decr(key) == 40
        assert await client.multi_get(key, b"absent") == (b"40", None)
        assert await client.cas(key, b"x", (await client.gets(key))[1]) and await client.delete(key)

    async def run():
        client = aiomcache.Client(HOST, PORT, pool_size=8)
        await asyncio.gather(*(one(client, b"a%d" % number) for number in range(ROUNDS)))
        await client.close()

    asyncio.run(run())


def check_cache(cache):
    for number in range(ROUNDS):
        key = f"c{number}"
        cache.set_many({key: 1, key + "b": [number]}, 100)
        assert cache.get(key + "b") == [number] and not cache.add(key, 2)
        assert cache.delete(key) and cache.get(key) is None
    cache.clear()
    assert cache.get("c0b") is None


def with_django():
    from django.conf import settings
    from django.core.cache import caches

    kinds = ("PyMemcacheCache", "PyLibMCCache")
    backend = "django.core.cache.backends.memcached."
    settings.configure(CACHES={kind: {"BACKEND": backend + kind, "LOCATION": SERVER} for kind in kinds})
    for kind in kinds:
        check_cache(caches[kind])
        assert caches[kind].get_or_set("n", 1) == 1 and caches[kind].incr("n") == 2 and caches[kind].touch("n", 0)


def with_flask_caching():
    from flask import Flask
    from flask_caching import Cache

    check_cache(Cache(Flask(__name__), config={"CACHE_TYPE": "MemcachedCache", "CACHE_MEMCACHED_SERVERS": [SERVER]}))


globals()[f"with_{sys.argv[1]}"]()
