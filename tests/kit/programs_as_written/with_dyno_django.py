"""Django's cache and django-redis through DynoRedis, in database 0."""

from django.conf import settings
from django.core.cache import caches
from ledger import URL, done, numbers

WHERE = URL.removesuffix("/1")
OPTIONS = {"REDIS_CLIENT_CLASS": "dynomite_mp.client.DynoRedis"}
settings.configure(
    CACHES={
        "default": {"BACKEND": "dynomite_mp.client.for_django.DynoCache", "LOCATION": WHERE.replace("redis", "dyno")},
        "other": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": WHERE, "OPTIONS": OPTIONS},
    }
)
stores = caches["default"], caches["other"]

for store in stores:
    store.set("gone", 1)
    store.clear()
    assert store.get("gone") is None
for number in numbers():
    store, values = stores[number % 2], {f"a{number}": number, f"b{number}": [number]}
    store.set_many(values, 1000)
    assert store.get_many([*values, "none"]) == values
    assert store.incr(f"a{number}") == number + 1 and not store.add(f"b{number}", 0)
    store.delete_many(values)
    assert not store.has_key(f"b{number}")
    done(number)
assert caches["default"]._cache.get_client().stats()["pool"]["OperationSuccess"] > 0
assert caches["other"].client.get_client().stats()["pool"]["OperationSuccess"] > 0
