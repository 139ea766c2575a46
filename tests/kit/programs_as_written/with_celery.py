"""Celery, with results."""

from itertools import islice

from celery import Celery
from ledger import IS_WORKER, URL, done, numbers

app = Celery(broker=URL, backend=URL)
job = app.task(name="job")(done)

if IS_WORKER:
    app.worker_main(["worker", "--pool=solo", "--loglevel=warning"])
else:
    left = numbers()
    while results := {number: job.delay(number) for number in islice(left, 50)}:
        assert all(result.get(timeout=60) == number * 2 for number, result in results.items())
