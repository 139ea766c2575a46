"""aiocache: many keys with an expiry are one transaction."""

import asyncio

from aiocache import Cache
from ledger import JOBS, URL, done


async def main():
    cache = Cache.from_url(URL)
    await cache.set("calls", 7)
    await cache.clear()
    for number in range(JOBS):
        await cache.multi_set([(f"a{number}", number), (f"b{number}", [number])], ttl=1000)
        assert await cache.multi_get([f"a{number}", f"b{number}"]) == [number, [number]]
        done(await cache.increment("calls") - 1)


asyncio.run(main())
