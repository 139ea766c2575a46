"""The sync and the asyncio client behind one face, so that a test is written once."""

import asyncio
import contextlib
import inspect
import threading

import redis.asyncio

from dynomite_mp import client
from dynomite_mp.client import asyncio as for_asyncio

KINDS = ("sync", "asyncio")
HELD = (redis.asyncio.Redis, redis.asyncio.client.PubSub)


class Synced:
    """Its methods run in the thread of the loop."""

    def __init__(self, inner, loop):
        self.inner, self._loop = inner, loop

    def __getattr__(self, name):
        found = getattr(self.inner, name)
        if not callable(found):
            return found

        async def call(args, options):
            result = found(*args, **options)
            if inspect.isasyncgen(result):
                return [item async for item in result]
            if isinstance(result, HELD):
                return Synced(result, self._loop)
            return await result if inspect.isawaitable(result) else result

        return lambda *args, **options: asyncio.run_coroutine_threadsafe(call(args, options), self._loop).result(100)


@contextlib.contextmanager
def opened(kind, url, name="DynoRedis", **options):
    if kind == "sync":
        with getattr(client, name).from_url(url, **options) as made:
            yield made
        return
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        made = Synced(getattr(for_asyncio, name).from_url(url, **options), loop)
        try:
            yield made
        finally:
            made.aclose() if name == "DynoRedis" else made.close()
    finally:
        asyncio.run_coroutine_threadsafe(_without_tasks(), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


async def _without_tasks():
    """Closing has cancelled them."""
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
