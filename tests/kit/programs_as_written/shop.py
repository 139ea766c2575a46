"""A small shop, written for redis-py and one Redis. It prints what it finds; REDIS_URL says where."""

import asyncio
import json
import os

from redis.asyncio import Redis
from redis.exceptions import ResponseError, WatchError

PRODUCTS, CUSTOMERS = 120, 30
RESERVE = """
local left = tonumber(redis.call('HGET', KEYS[1], 'stock'))
if left < tonumber(ARGV[1]) then return -1 end
redis.call('RPUSH', KEYS[2], ARGV[2] .. ':' .. ARGV[1])
return redis.call('HINCRBY', KEYS[1], 'stock', -ARGV[1])
"""
LIMIT = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], 600) end
return count <= tonumber(ARGV[1])
"""


def say(what, value):
    print(what, json.dumps(value, sort_keys=True))


def product_key(number):
    return f"product:{{{number}}}"


class Shop:
    def __init__(self, client):
        self.client = client
        self.reserve = client.register_script(RESERVE)
        self.limit = client.register_script(LIMIT)

    async def stock_up(self):
        async with self.client.pipeline() as pipeline:
            for number in range(PRODUCTS):
                fields = {"name": f"Artikel № {number}", "price": 100 + 7 * number, "stock": number % 9}
                pipeline.hset(product_key(number), mapping=fields)
                pipeline.zadd("by_price", {str(number): fields["price"]})
                pipeline.sadd(f"tag:{number % 4}", number)
            say("stocked", sum(await pipeline.execute()))

    async def catalogue(self):
        names = set()
        async for key in self.client.scan_iter(match="product:*", count=17):
            names.add(await self.client.hget(key, "name"))
        say("catalogue", sorted(names))
        say("cheapest", await self.client.zrange("by_price", 0, 4, withscores=True))
        say("tagged", sorted(await self.client.smembers("tag:3")))
        found = {}
        async for member, score in self.client.zscan_iter("by_price", match="1?"):
            found[member] = score
        say("teens", found)

    async def log_in(self):
        sessions = {f"session:{number}": json.dumps({"customer": number}) for number in range(CUSTOMERS)}
        say("sessions", await self.client.mset(sessions))
        say("who", await self.client.mget(["nobody", *sessions]))
        say("there", await self.client.exists(*sessions, "nobody"))
        await self.client.set("token", "t", ex=600)
        say("token", [await self.client.set("token", "u", nx=True), 0 < await self.client.ttl("token") <= 600])
        say("gone", await self.client.delete(*list(sessions)[::3], "nobody"))

    async def fill_carts(self):
        pipeline = self.client.pipeline(transaction=False)
        for customer in range(CUSTOMERS):
            for place in range(customer % 5):
                pipeline.hincrby(f"cart:{{c{customer}}}", (customer * 7 + place) % PRODUCTS, 1 + place)
            pipeline.hgetall(f"cart:{{c{customer}}}")
            pipeline.set(f"credit:{{c{customer}}}", 2000)
        say("carts", await pipeline.execute())

    async def check_out(self, customer):
        total = 0
        async with self.client.lock(f"lock:{{c{customer}}}", timeout=60, blocking_timeout=30):
            other = self.client.lock(f"lock:{{c{customer}}}", timeout=60)
            assert not await other.acquire(blocking=False)
            cart = await self.client.hgetall(f"cart:{{c{customer}}}")
            for number, count in sorted(cart.items()):
                keys = [product_key(number), f"orders:{{{number}}}"]
                if await self.reserve(keys, [count, customer]) >= 0:
                    total += int(count) * int(await self.client.hget(product_key(number), "price"))
            return await self.pay(customer, total)

    async def pay(self, customer, total):
        credit = f"credit:{{c{customer}}}"
        async with self.client.pipeline() as pipeline:
            while True:
                try:
                    await pipeline.watch(credit)
                    before = int(await pipeline.get(credit))
                    pipeline.multi()
                    pipeline.set(credit, before - total)
                    pipeline.delete(f"cart:{{c{customer}}}")
                    return [before - total, await pipeline.execute()]
                except WatchError:
                    continue

    async def spoil_a_payment(self):
        async with self.client.pipeline() as pipeline:
            await pipeline.watch("credit:{c0}")
            await self.client.incrby("credit:{c0}", 5)
            pipeline.multi()
            pipeline.set("credit:{c0}", 0)
            try:
                await pipeline.execute()
            except WatchError:
                say("spoilt", await self.client.get("credit:{c0}"))

    async def ration(self):
        async with self.client.pipeline(transaction=False) as pipeline:
            for number in range(24):
                await self.limit([f"rate:{number % 3}"], [5], client=pipeline)
            say("allowed", await pipeline.execute())

    async def ship(self):
        for number in range(5):
            await self.client.xadd("shipments", {"order": number}, id=f"1-{number + 1}")
        await self.client.xgroup_create("shipments", "packers", id="0")
        say("packed", await self.client.xreadgroup("packers", "first", {"shipments": ">"}, count=3))
        say("acknowledged", await self.client.xack("shipments", "packers", "1-1", "1-2"))
        await self.client.rpush("labels", "a", "b")
        say("printed", [await self.client.blpop(["no labels", "labels"], 5), await self.client.lpop("labels")])

    async def announce(self):
        async with self.client.pubsub() as listener:
            await listener.subscribe("offers")
            say("subscribed", await listener.get_message(timeout=30))
            async with self.client.pipeline() as pipeline:
                say("offered", await pipeline.set("offer", "half price").publish("offers", "see offer").execute())
            say("heard", [await listener.get_message(timeout=30), await self.client.get("offer")])

    async def count_visits(self):
        async with self.client.pipeline() as pipeline:
            for visit in range(200):
                day, customer = visit % 7, visit * 11 % CUSTOMERS
                pipeline.pfadd(f"visitors:{{week}}:{day}", customer)
                pipeline.setbit(f"seen:{customer}", day, 1)
                pipeline.zincrby("most_viewed", 1, visit * visit % 13)
            say("visits", sum(await pipeline.execute()))
        days = [f"visitors:{{week}}:{day}" for day in range(7)]
        say("merged", await self.client.pfmerge("visitors:{week}", *days))
        say("visitors", await self.client.pfcount("visitors:{week}"))
        say("days", [await self.client.bitcount(f"seen:{customer}") for customer in range(5)])
        say("most viewed", await self.client.zrevrange("most_viewed", 0, 2, withscores=True))

    async def change_prices(self):
        async with self.client.pipeline(transaction=True) as pipeline:
            pipeline.hincrby(product_key(7), "price", -10)
            pipeline.lpush("history:{7}", "ten off")
            pipeline.ltrim("history:{7}", 0, 9)
            say("reduced", await pipeline.execute())
        fields = {}
        async for field, value in self.client.hscan_iter(product_key(7)):
            fields[field] = value
        say("seventh", fields)
        lock = self.client.lock("lock:prices", timeout=30)
        say("locked", [await lock.acquire(), await lock.extend(30), await lock.owned()])
        await lock.release()
        say("free", not await lock.locked())

    async def make_mistakes(self):
        try:
            await self.client.incr("by_price")
        except ResponseError as error:
            say("refused", str(error))
        pipeline = self.client.pipeline(transaction=False).get("offer").lpush("offer", 1).strlen("offer")
        say("partly", [str(one) for one in await pipeline.execute(raise_on_error=False)])

    async def report(self):
        pipeline = self.client.pipeline()
        for number in range(PRODUCTS):
            pipeline.hget(product_key(number), "stock").lrange(f"orders:{{{number}}}", 0, -1)
        say("left", await pipeline.execute())
        say("keys", [await self.client.dbsize(), sorted(await self.client.keys("cart:*"))])
        say("cleared", [await self.client.flushdb(), await self.client.dbsize()])


async def main():
    async with Redis.from_url(os.environ["REDIS_URL"], decode_responses=True) as client:
        shop = Shop(client)
        await shop.stock_up()
        await shop.catalogue()
        await shop.log_in()
        await shop.fill_carts()
        for customer in range(CUSTOMERS):
            say("paid", await shop.check_out(customer))
        await shop.spoil_a_payment()
        await shop.ration()
        await shop.ship()
        await shop.announce()
        await shop.count_visits()
        await shop.change_prices()
        await shop.make_mistakes()
        await shop.report()


asyncio.run(main())
