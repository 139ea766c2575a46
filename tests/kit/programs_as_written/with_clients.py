"""redis-py, also with asyncio, and valkey-py, by RESP2 and RESP3: each call uses one of their features."""

import asyncio
import itertools

import redis
import redis.asyncio
import valkey
from ledger import URL, done, numbers


def transaction(client, key):
    def double(pipe):
        value = int(pipe.get(key))
        pipe.multi()
        pipe.set(key, value * 2).rename(key, key + "new").getdel(key + "new")

    client.set(key, 21)
    assert client.transaction(double, key)[-1] == b"42"


def script(client, key):
    moved = client.register_script("redis.call('rpush', KEYS[1], ARGV[1]) return redis.call('rpoplpush', unpack(KEYS))")
    assert moved([key, key + "other"], [key]) == key.encode()
    assert client.blpop([key, key + "other"], 10)[1] == key.encode()


def stream(client, key):
    client.xgroup_create(key, "group", mkstream=True)
    entry = client.xadd(key, {"field": key})
    assert entry in repr(client.xreadgroup("group", "me", {key: ">"}, block=10_000)).encode()
    assert client.pipeline(transaction=False).xack(key, "group", entry).delete(key).execute() == [1, 1]


def channel(client, key):
    with client.pubsub() as listener:
        listener.subscribe(key)
        assert listener.get_message(timeout=10)["type"] == "subscribe"
        assert client.publish(key, key) == 1
        assert listener.get_message(timeout=10)["data"] == key.encode()


def scan(client, key):
    names = {f"{key}:{part}".encode() for part in range(5)}
    client.mset(dict.fromkeys(names, 1))
    assert set(client.scan_iter(f"{key}:*")) == names
    assert client.unlink(*names) == len(names)


async def main():
    clients = [kind.from_url(URL, protocol=version) for kind in (redis, valkey) for version in (2, 3)]
    uses = list(itertools.product((transaction, script, stream, channel, scan), clients))
    waiting = redis.asyncio.from_url(URL)
    for number in numbers():
        use, client = uses[number % len(uses)]
        use(client, f"key{number}")
        popped, _ = await asyncio.gather(waiting.brpop(f"list{number}", 10), waiting.lpush(f"list{number}", number))
        done(int(popped[1]))


asyncio.run(main())
