"""Half of the clients add Celery jobs and half work, each in its own process. Prints redis-benchmark's CSV line.

python celery_jobs.py HOST PORT CLIENTS JOBS
"""

import ctypes
import multiprocessing
import os
import signal
import statistics
import sys
import time
from collections.abc import Callable

from celery import Celery, signals

PR_SET_PDEATHSIG = 1
WAIT_S = 60


def run_child(task: Callable[..., None], *arguments: int) -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    task(*arguments)


def main(host: str, port: int, clients: int, jobs: int) -> None:
    processes, pairs = multiprocessing.get_context("fork"), clients // 2
    ready, finished = processes.Barrier(2 * pairs + 1, timeout=WAIT_S), processes.Queue()
    app = Celery(broker=f"redis://{host}:{port}/1")  # database 1 is on one shard, which Celery's transactions need
    app.conf.task_default_queue = f"bench-{os.getpid()}"
    app.conf.worker_prefetch_multiplier = 0  # a worker that reaches its limit can pause for seconds, also with Redis

    def finish(added_s: float) -> None:
        finished.put((time.monotonic() - added_s) * 1000)

    job = app.task(name="job")(finish)

    def work(number: int) -> None:
        signals.worker_ready.connect(lambda **_: ready.wait(), weak=False)
        # Mingle waits for a second, and the idle nodes' CPU time would count as that of the jobs.
        app.Worker(hostname=f"worker-{number}", pool="solo", without_mingle=True, quiet=True).start()

    def produce(number: int) -> None:
        ready.wait()
        for _ in range(number, jobs, pairs):
            job.delay(time.monotonic())

    children = [processes.Process(target=run_child, args=(task, n)) for task in (work, produce) for n in range(pairs)]
    for child in children:
        child.start()
    try:
        ready.wait()
        began_s = time.monotonic()
        took_ms = [finished.get(timeout=WAIT_S) for _ in range(jobs)]
        rate, cuts = jobs / (time.monotonic() - began_s), statistics.quantiles(took_ms, n=100)
    finally:
        for child in children:
            child.kill()
            child.join()
    print("Celery", rate, statistics.fmean(took_ms), min(took_ms), cuts[49], cuts[94], cuts[98], max(took_ms), sep=",")


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
