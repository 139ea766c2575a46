"""channels_redis: scripts without keys, and BZPOPMIN."""

import asyncio

from channels_redis.core import RedisChannelLayer
from ledger import IS_WORKER, JOBS, URL, done, numbers


async def main():
    layer = RedisChannelLayer([{"address": URL, "socket_timeout": 60}], capacity=JOBS, expiry=600)
    while IS_WORKER:
        done((await layer.receive("jobs"))["number"])
    for number in numbers():
        await layer.send("jobs", {"type": "job", "number": number})


asyncio.run(main())
