"""Dramatiq, with results: one script does all, on keys that it does not declare."""

import signal

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from ledger import IS_WORKER, URL, done, numbers

broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL), result_ttl=24 * 3600 * 1000))  # they are read last
dramatiq.set_broker(broker)
job = dramatiq.actor(store_results=True)(done)

if IS_WORKER:
    dramatiq.Worker(broker, worker_threads=4).start()
    signal.pause()
else:
    sent = {number: job.send(number) for number in numbers()}
    assert all(one.get_result(block=True, timeout=60_000) == number * 2 for number, one in sent.items())
