"""Celery, with results, through DynoRedis; its workers are forked."""

from itertools import islice

from celery import Celery
from ledger import IS_WORKER, URL, done, numbers

from dynomite_mp.client import DynoRedis

app = Celery(broker=URL, backend=f"dynomite_mp.client.for_celery:Backend+{URL}")
app.conf.broker_transport = "dynomite_mp.client.for_celery:Transport"
job = app.task(name="job")(done)

if IS_WORKER:
    app.worker_main(["worker", "--concurrency=2", "--loglevel=warning"])
else:
    left = numbers()
    while results := {number: job.delay(number) for number in islice(left, 50)}:
        assert all(result.get(timeout=60) == number * 2 for number, result in results.items())
    with app.connection() as connection:
        assert isinstance(connection.default_channel.client, DynoRedis) and isinstance(app.backend.client, DynoRedis)
