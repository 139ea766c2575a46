"""Django's cache, django-redis, cachelib and pottery: no workers, each call checks what it gets."""

import cachelib
import pottery
from django.conf import settings
from django.core.cache import caches
from ledger import URL, done, numbers
from redis import Redis

BACKENDS = {"default": "django.core.cache.backends.redis.RedisCache", "other": "django_redis.cache.RedisCache"}
settings.configure(CACHES={name: {"BACKEND": backend, "LOCATION": URL} for name, backend in BACKENDS.items()})
client = Redis.from_url(URL)
stores = [*(caches[name] for name in BACKENDS), cachelib.RedisCache(client)]
counter = pottery.RedisCounter(redis=client, key="counter")

for store in stores:
    store.set("gone", 1)
    store.clear()
    assert store.get("gone") is None
for number in numbers():
    store = stores[number % len(stores)]
    store.set_many({f"a{number}": number, f"b{number}": [number]}, 1000)
    assert store.get(f"b{number}") == [number]
    counter.clear()
    counter.update(calls=number + 1)
    assert counter["calls"] == number + 1
    done(number)
