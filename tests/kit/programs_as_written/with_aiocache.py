"""aiocache: many keys with an expiry are one transaction."""

import asyncio

from aiocache import Cache
from ledger import URL, done, numbers


async def main():
    cache = Cache.from_url(URL)
    await cache.set("calls", 7)
    await cache.clear()
    for calls, number in enumerate(numbers(), 1):
        await cache.multi_set([(f"a{number}", number), (f"b{number}", [number])], ttl=1000)
        assert await cache.multi_get([f"a{number}", f"b{number}"]) == [number, [number]]
        assert await cache.increment("calls") == calls
        done(number)


asyncio.run(main())
