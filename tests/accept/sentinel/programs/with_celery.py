"""Celery with Sentinel, or with the project's own transport and one seed."""

import os

from celery import Celery
from settings import HOSTS, IS_WORKER, TIMEOUT_S, keep_writing, note

timeouts = {"socket_timeout": TIMEOUT_S, "socket_connect_timeout": TIMEOUT_S}
options = timeouts | {"health_check_interval": 1}  # no socket timeout applies to a worker's pop
if os.environ["PROGRAM"] == "celery":
    app = Celery(broker=";".join(f"sentinel://{host}:26379/1" for host in HOSTS))
    sentinel = {"master_name": "mymaster", "sentinel_kwargs": {**timeouts, "retry": None}}
    app.conf.broker_transport_options = sentinel | options
else:
    app = Celery(broker=f"redis://{HOSTS[0]}:8102/2")
    app.conf.broker_transport = "dynomite_mp.client.for_celery:Transport"
    app.conf.broker_transport_options = options


@app.task(name="job")
def job(number):
    note("DONE", number)


if IS_WORKER:
    app.worker_main(["worker", "--concurrency=1", "--loglevel=warning", "--without-mingle", "--without-gossip"])
else:
    keep_writing(lambda number: job.apply_async([number], queue="parked" if number % 2 else "celery"))
