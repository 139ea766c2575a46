"""Celery, with results."""

from celery import Celery
from ledger import IS_WORKER, JOBS, URL, done

app = Celery(broker=URL, backend=URL)
job = app.task(name="job")(done)

if IS_WORKER:
    app.worker_main(["worker", "--pool=solo", "--loglevel=warning"])
else:
    for first in range(0, JOBS, 50):
        results = {number: job.delay(number) for number in range(first, min(first + 50, JOBS))}
        assert all(result.get(timeout=60) == number * 2 for number, result in results.items())
