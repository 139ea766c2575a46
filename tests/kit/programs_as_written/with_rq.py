"""RQ, with two queues."""

from ledger import IS_WORKER, URL, done, numbers
from redis import Redis
from rq import Queue, SimpleWorker

queues = [Queue(name, connection=Redis.from_url(URL)) for name in ("high", "low")]

if IS_WORKER:
    SimpleWorker(queues, connection=Redis.from_url(URL)).work(logging_level="WARNING")
else:
    for number in numbers():
        queues[number % 2].enqueue(done, number)
