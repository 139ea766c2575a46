"""Celery, RQ and BullMQ, with a producer and a worker in each of two datacenters that are 80 ms apart.

With a home, every job must run exactly once. Without one, a job may run in both datacenters, but none may be lost.
BullMQ needs a home, because its job ids come from a counter.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.accept.compatibility.programs import FOLDER, ROOT, RUNNERS, end_group, install
from tests.kit.cluster import Cluster, running_cluster
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import CLIENT_PORT, Node
from tests.kit.one_node import Findings

TOPIC = "active"
TITLE = "job queues with producers and workers in two datacenters lose no job"
SHORT = "--jobs 6 --modes home"
LAYOUT = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
DATABASES = {"home": 1, "no-home": 2}
PROGRAMS = {"home": ("celery", "rq", "bullmq"), "no-home": ("celery", "rq")}
QUIET_S = 70  # without a job done; programs take up stalled ones within a minute
LATE_S = 2  # so long a second run of the last job is waited for


def run(cluster: Cluster, name: str, database: int, jobs: int, folder: Path) -> tuple[int, int, str]:
    """Return how many jobs were lost, how many ran more than once, and the logs of programs that have failed."""
    (source,) = (ROOT / "tests" / "kit" / "programs_as_written").glob(f"with_{name}.*")
    ledger, sent, log_path = folder / "ledger", folder / "sent", folder / "log"
    ledger.touch()
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(log_path.open("w"))

        def start(node: Node, role: str, first: int = 0, end: int = 0) -> subprocess.Popen[bytes]:
            told = {"REDIS_URL": f"redis://{node.host}:{CLIENT_PORT}/{database}", "LEDGER": ledger, "SENT": sent}
            told |= {"FIRST": str(first), "JOBS": str(end), "NODE_PATH": FOLDER / "node_modules"}
            process = subprocess.Popen(
                [RUNNERS[source.suffix][0], source, role], env={**os.environ, **told},
                stdout=log, stderr=log, preexec_fn=die_with_parent, start_new_session=True,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(end_group, process.pid)
            return process

        near, far = cluster.nodes
        workers = [start(near, "work"), start(far, "work")]
        producers = [start(near, "produce", 0, jobs // 2), start(far, "produce", jobs // 2, jobs)]
        while len(set(ledger.read_text().split())) < jobs or any(one.poll() is None for one in producers):
            if time.time() > ledger.stat().st_mtime + QUIET_S:
                break
            time.sleep(0.2)
        time.sleep(LATE_S)
        has_failed = any(one.poll() is not None for one in workers) or any(one.poll() != 0 for one in producers)
    runs = Counter(ledger.read_text().split())
    failure = f"; a program has failed:\n{log_path.read_text()[-2000:]}" if has_failed else ""
    return jobs - len(runs), sum(count > 1 for count in runs.values()), failure


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--jobs", type=int, default=2000)
    parser.add_argument("--programs", choices=PROGRAMS["home"], nargs="+", default=PROGRAMS["home"])
    parser.add_argument("--modes", choices=PROGRAMS, nargs="+", default=list(PROGRAMS))
    options, findings = parser.parse_known_args(argv)[0], Findings()
    install()
    for mode, name in itertools.product(options.modes, options.programs):
        if name not in PROGRAMS[mode]:
            continue
        if name == "bullmq" and not shutil.which("npm"):
            findings.check(False, "bullmq: not run, as there is no npm")
            continue
        with (
            running_cluster(LAYOUT, replication="log", homes=["dc1 database 1"]) as cluster,
            tempfile.TemporaryDirectory() as folder,
        ):
            began_s = time.monotonic()
            lost, doubled, failure = run(cluster, name, DATABASES[mode], options.jobs, Path(folder))
            line = f"{options.jobs} jobs in {time.monotonic() - began_s:.0f} s, {lost} lost, {doubled} ran again"
            findings.check(not (lost or failure or (doubled and mode == "home")), f"{name}, {mode}: {line}{failure}")
            try:
                cluster.wait_equal(database=DATABASES[mode])
            except AssertionError as problem:
                findings.check(False, f"{name}, {mode}: the replicas differ: {problem}")
    return findings.code
