"""Frameworks as their users run them, told nothing but a URL with database 1: each job once, and equal replicas.

A producer at one node, workers at others (programs_as_written). They come from PyPI and npm, into .venv/programs;
the others are Debian's ruby-sidekiq, ruby-activesupport, php-cli, php-redis, php-predis and php-laravel-framework.

With --kills the node that leads database 1 is killed every KILL_S, and starts again empty. A program that ends over an
error is started again; the job that a producer was sending then may be done or not.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.kit.cluster import Cluster, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load.bare_store import die_with_parent
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import CLIENT_PORT, Node
from tests.kit.one_node import Findings

TOPIC = "programs"
TITLE = "Celery, RQ, BullMQ and others do each job once"
SHORT = "--jobs 20 --layout 3x2 --only rq bullmq sidekiq laravel caches"
ROOT = Path(__file__).parents[3]
FOLDER = ROOT / ".venv" / "programs"
FROM_PYPI = "celery packaging redis rq huey dramatiq django-redis cachelib pottery channels_redis"
FROM_PYPI += " aiocache python-socketio flask-caching flask-session flask-limiter walrus python-redis-lock valkey"
FROM_NPM = "bullmq bull ioredis socket.io @socket.io/redis-adapter redis connect-redis express-session redlock@4"
FROM_NPM += " rate-limit-redis express"
RUNNERS = {
    ".py": (str(FOLDER / "bin" / "python"),) * 2,
    ".js": ("node", "npm"),
    ".rb": ("ruby", "sidekiq"),
    ".php": ("php", "php"),
}
"""What runs a program, and what has to be installed for it."""
RACKS = {"r1": "oo", "r2": "oo", "r3": "oo"}
LAYOUTS = {"1": {"dc1": {"r1": "o"}}, "3x2": {"dc1": RACKS}, "2x3x2": {"dc1": RACKS, "dc2": RACKS}}
JOB_S, START_S = 0.1, 60
FIRST_KILL_S, KILL_S = 1, 20
ENDS_MOST = 6  # of processes, for each kill
WRONG_RESULT = re.compile(r"AssertionError|wrong result")  # an end over that is not one over an error of a node
QUIET_S = 75  # without a job done; programs take up stalled ones within a minute


class Program(NamedTuple):
    """And what its own guarantee allows for each kill: as many jobs as its workers may be taking or ending."""

    workers: int
    may_lose: int = 0
    may_double: int = 0
    may_hold: int = 0


PROGRAMS = {
    "celery": Program(2, 2, 2),  # BRPOP, and only then a note of the job
    "rq": Program(2, 2),
    "huey": Program(2, 4),
    "sidekiq": Program(2, 20),
    "arq": Program(2, 0, 20),
    "dramatiq": Program(2, 0, 32, 32),
    "bullmq": Program(2, 0, 16),
    "bull": Program(2, 0, 16),
    "channels": Program(1, 1, 1),
    "laravel": Program(2, 0, 2),
    **dict.fromkeys(("socketio", "python_socketio", "locks"), Program(1)),
    **dict.fromkeys(("caches", "aiocache", "sessions", "flask", "rails", "php", "clients", "node_clients"), Program(0)),
}
ON_PHPREDIS = ("laravel", "php")
THROUGH_DYNO = {"dyno_celery": PROGRAMS["celery"], "dyno_django": Program(0)}


def install() -> None:
    """Install the frameworks. Of several scripts, one does it and the others wait."""
    with FOLDER.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _install()


def _install() -> None:
    stamp = FOLDER / "installed"
    if stamp.exists() and stamp.read_text() == FROM_PYPI + FROM_NPM:
        return
    subprocess.run([sys.executable, "-m", "venv", FOLDER], check=True)
    for packages in (FROM_PYPI, "--no-deps arq"):  # which would hold redis-py back for all
        subprocess.run([FOLDER / "bin" / "python", "-m", "pip", "install", "--quiet", *packages.split()], check=True)
    if shutil.which("npm"):
        subprocess.run(["npm", "install", "--silent", "--prefix", FOLDER, *FROM_NPM.split()], check=True)
        stamp.write_text(FROM_PYPI + FROM_NPM)


class Killer:
    """Kills the leader of database 1 and starts it again."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._due_s = 0.0
        self.kills = 0

    def strike_if_due(self) -> None:
        self._due_s = self._due_s or time.monotonic() + FIRST_KILL_S
        if time.monotonic() > self._due_s:
            victim = self._cluster.leader_of(b"", 1, "dc1")
            self._due_s, self.kills = time.monotonic() + KILL_S, self.kills + 1
            signal_all(victim.processes(), signal.SIGKILL)
            victim.wait()
            victim.start(timeout_s=START_S)


def run(cluster: Cluster, name: str, jobs: int, folder: Path, with_kills: bool) -> tuple[bool, str]:
    (source,) = (ROOT / "tests" / "kit" / "programs_as_written").glob(f"with_{name}.*")
    (runner, needed), program = RUNNERS[source.suffix], (PROGRAMS | THROUGH_DYNO)[name]
    if not shutil.which(needed):
        return False, f"not run, as there is no {needed}"
    ledger, sent, began_s = folder / "ledger", folder / "sent", time.monotonic()
    ledger.touch(), sent.touch()
    owners = cluster.owners(b"", "dc1", 1)
    nodes = [node for node in cluster.nodes if node.conf["datacenter"] == "dc1" and not (with_kills and node in owners)]
    killer, first, ends, done_bytes = Killer(cluster), 0, 0, 0
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))

        def start(place: int) -> subprocess.Popen[bytes]:
            """The producer's is 0."""
            url = f"redis://{nodes[(place and place + len(nodes) // 2 - 1) % len(nodes)].host}:{CLIENT_PORT}/1"
            told = {"REDIS_URL": url, "JOBS": str(jobs), "FIRST": str(first), "LEDGER": str(ledger), "SENT": str(sent)}
            process = subprocess.Popen(
                [runner, source, "work" if place else "produce"],
                env={**os.environ, **told, "NODE_PATH": str(FOLDER / "node_modules"), "PYTHONPATH": str(ROOT)},
                stdout=log, stderr=log, preexec_fn=die_with_parent, start_new_session=True,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(end_group, process.pid)
            return process

        def undone() -> int:
            return len(set(sent.read_text().split()) - set(ledger.read_text().split()))

        running = [start(place) for place in range(1 + program.workers)]
        while running[0].poll() != 0 or (undone() and time.time() < ledger.stat().st_mtime + QUIET_S):
            if time.monotonic() > began_s + START_S + jobs * JOB_S or ends > ENDS_MOST * killer.kills:
                return False, f"{ends} ends, {undone()} jobs not done\n{(folder / 'log').read_text()[-1500:]}"
            if with_kills and done_bytes < (done_bytes := ledger.stat().st_size):
                killer.strike_if_due()
            for place, process in enumerate(running):
                if process.poll() or (place and process.poll() == 0):
                    if not place:
                        first = max([first - 1, *map(int, sent.read_text().split())]) + 2
                    running[place], ends = start(place), ends + 1
            time.sleep(0.2)
    done, took_s = ledger.read_text().split(), time.monotonic() - began_s
    missing = set(sent.read_text().split()) - set(done)
    held = missing & held_by_dramatiq(nodes[0]) if name == "dramatiq" and killer.kills else set()
    lost, doubled = len(missing - held), len(done) - len(set(done))
    line = f"{len(set(done))} jobs in {took_s:.0f} s, {killer.kills} kills, {ends} ends, {lost} lost, {doubled} doubled"
    line += f", {len(held)} held until their worker ends" * bool(held)
    wrong = [one for one in (folder / "log").read_text().splitlines() if WRONG_RESULT.search(one)]
    if wrong:
        return False, f"{line}; {len(wrong)} wrong results: {wrong[0]}\n{(folder / 'log').read_text()[-1500:]}"
    try:
        cluster.wait_equal(database=1)
    except AssertionError as problem:
        return False, f"{line}; {problem}"
    is_allowed = lost <= program.may_lose * killer.kills and doubled <= program.may_double * killer.kills
    is_allowed &= len(held) <= program.may_hold * killer.kills
    return is_allowed, f"{line}, replicas equal" + ("" if is_allowed else f"\n{(folder / 'log').read_text()[-1500:]}")


def held_by_dramatiq(node: Node) -> set[str]:
    """Jobs that are stored as taken by a worker, which may never have got them: others do them when it has ended."""
    with node.connect(30) as client:
        client.call("SELECT", 1)
        taken = [one for key in client.call("KEYS", "dramatiq:__acks__.*") for one in client.call("SMEMBERS", key)]
        messages = [client.call("HGET", "dramatiq:default.msgs", one) for one in taken]
    return {str(json.loads(message)["args"][0]) for message in messages if message}


def end_group(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="programs", description=TITLE)
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--layout", choices=LAYOUTS, nargs="+", default=list(LAYOUTS))
    parser.add_argument("--only", choices=PROGRAMS, nargs="+", default=list(PROGRAMS))
    parser.add_argument("--kills", action="store_true", help="not with the layout 1")
    parser.add_argument("--engines", default="", metavar="NAME,NAME", help="datastore_engine of each rack")
    options = parser.parse_args(argv)
    install()
    findings, jobs = Findings(), options.jobs
    for layout, is_php in itertools.product(options.layout, (False, True)):
        if not (names := [name for name in options.only if (name in ON_PHPREDIS) == is_php]):
            continue
        engines = Engines()
        how = {"prepare": engines.giving(options.engines.split(","))} if options.engines else {}
        with (
            contextlib.closing(engines),
            running_cluster(LAYOUTS[layout], distinct_errors=str(is_php).lower(), **how) as cluster,
        ):
            for name in names:
                with cluster.nodes[0].connect(120) as client, tempfile.TemporaryDirectory() as folder:
                    assert client.call("FLUSHALL") == b"OK"
                    is_good, line = run(cluster, name, jobs, Path(folder), options.kills and layout != "1")
                findings.check(is_good, f"{layout}, {name}: {line}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
