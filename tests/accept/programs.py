"""Frameworks as their users run them, told nothing but a URL with database 1: each job once, and equal replicas.

A producer at one node, workers at others (programs_as_written). They come from PyPI and npm, into .venv/programs;
Sidekiq is Debian's ruby-sidekiq.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.accept.cluster_parts import Cluster, running_cluster
from tests.accept.one_node import Findings
from tests.e2e.harness import CLIENT_PORT, Node, wait_for
from tests.load.bare_store import die_with_parent

TOPIC = "programs"
TITLE = "Celery, RQ, BullMQ and others do each job once"
FOLDER = Path(__file__).parents[2] / ".venv" / "programs"
FROM_PYPI = "celery packaging redis rq huey dramatiq django-redis cachelib pottery channels_redis"
FROM_PYPI += " aiocache python-socketio"
FROM_NPM = "bullmq bull ioredis socket.io @socket.io/redis-adapter redis connect-redis express-session redlock@4"
RUNNERS = {".py": (str(FOLDER / "bin" / "python"),) * 2, ".js": ("node", "npm"), ".rb": ("ruby", "sidekiq")}
"""What runs a program, and what has to be installed for it."""
RACKS = {"r1": "oo", "r2": "oo", "r3": "oo"}
LAYOUTS = {"1": {"dc1": {"r1": "o"}}, "3x2": {"dc1": RACKS}, "2x3x2": {"dc1": RACKS, "dc2": RACKS}}
WORKERS = {
    **dict.fromkeys(("celery", "rq", "huey", "arq", "dramatiq", "bullmq", "bull", "sidekiq"), 2),
    **dict.fromkeys(("channels", "socketio", "python_socketio"), 1),
    **dict.fromkeys(("caches", "aiocache", "sessions"), 0),
}
JOB_S, START_S = 0.1, 60


def install() -> None:
    stamp = FOLDER / "installed"
    if stamp.exists() and stamp.read_text() == FROM_PYPI + FROM_NPM:
        return
    subprocess.run([sys.executable, "-m", "venv", FOLDER], check=True)
    for packages in (FROM_PYPI, "--no-deps arq"):  # which would hold redis-py back for all
        subprocess.run([FOLDER / "bin" / "python", "-m", "pip", "install", "--quiet", *packages.split()], check=True)
    if shutil.which("npm"):
        subprocess.run(["npm", "install", "--silent", "--prefix", FOLDER, *FROM_NPM.split()], check=True)
        stamp.write_text(FROM_PYPI + FROM_NPM)


def run(cluster: Cluster, name: str, jobs: int, folder: Path) -> tuple[bool, str]:
    (program,) = (Path(__file__).parent / "programs_as_written").glob(f"with_{name}.*")
    runner, needed = RUNNERS[program.suffix]
    if not shutil.which(needed):
        return False, f"not run, as there is no {needed}"
    ledger, began_s = folder / "ledger", time.monotonic()
    ledger.touch()
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))

        def start(node: Node, role: str) -> subprocess.Popen[bytes]:
            told = {"REDIS_URL": f"redis://{node.host}:{CLIENT_PORT}/1", "JOBS": str(jobs), "LEDGER": str(ledger)}
            process = subprocess.Popen(
                [runner, program, role],
                env={**os.environ, **told, "NODE_PATH": str(FOLDER / "node_modules")},
                stdout=log, stderr=log, preexec_fn=die_with_parent,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        for place in range(WORKERS[name]):
            start(cluster.nodes[(3 + place) % len(cluster.nodes)], "work")
        try:
            assert start(cluster.nodes[0], "produce").wait(START_S + jobs * JOB_S) == 0, "the producer has failed"
            wait_for(lambda: len(set(ledger.read_text().split())) >= jobs, START_S + jobs * JOB_S, "all jobs", 0.2)
            took_s = time.monotonic() - began_s
            stack.close()
            cluster.wait_equal(database=1)
        except (AssertionError, subprocess.TimeoutExpired) as problem:
            return False, f"{problem}\n{(folder / 'log').read_text()[-1500:]}"
    doubled = len(ledger.read_text().split()) - jobs
    return not doubled, f"{jobs} jobs in {took_s:.0f} s, none lost, {doubled} doubled, replicas equal"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="programs", description=TITLE)
    parser.add_argument("--short", action="store_true", help="200 jobs")
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=list(LAYOUTS))
    parser.add_argument("--only", choices=WORKERS, nargs="+", default=list(WORKERS))
    options = parser.parse_args(argv)
    install()
    findings = Findings()
    for layout in options.layout:
        with running_cluster(LAYOUTS[layout]) as cluster:
            for name in options.only:
                with cluster.nodes[0].connect(120) as client, tempfile.TemporaryDirectory() as folder:
                    assert client.call("FLUSHALL") == b"OK"
                    is_good, line = run(cluster, name, 200 if options.short else options.jobs, Path(folder))
                findings.check(is_good, f"{layout}, {name}: {line}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
