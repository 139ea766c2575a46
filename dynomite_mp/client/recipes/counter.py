"""A counter that is too hot for one node: several keys, of which a write takes one and a read all."""

import random

import redis


class ShardedCounter:
    """The number of shards is part of the data; a few for each node of a rack spread the load."""

    def __init__(self, client: redis.Redis, name: str, shards: int = 16) -> None:
        self._client = client
        self._keys = [f"{name}_{number}" for number in range(shards)]

    def add(self, amount: int = 1) -> None:
        self._client.incrby(random.choice(self._keys), amount)

    def value(self) -> int:
        return sum(int(share) for share in self._client.mget(self._keys) if share is not None)

    def delete(self) -> None:
        self._client.delete(*self._keys)
