"""arq, with results: workers race for each job by WATCH."""

import asyncio

from arq import Worker, create_pool
from arq.connections import RedisSettings
from ledger import IS_WORKER, URL, done, numbers

settings = RedisSettings.from_dsn(URL)


async def job(_context, number):
    return done(number)


async def enqueued(pool, number):
    """None means that it was not: its WATCH has seen a change, or another lead."""
    return await pool.enqueue_job("job", number) or await pool.enqueue_job("job", number)


async def main():
    if IS_WORKER:
        await Worker([job], redis_settings=settings, poll_delay=0.02, job_timeout=10).main()  # stalled: after 20 s
    pool = await create_pool(settings)
    sent = {number: await enqueued(pool, number) for number in numbers()}
    for number, one in sent.items():
        assert await one.result(timeout=60) == number * 2


asyncio.run(main())
