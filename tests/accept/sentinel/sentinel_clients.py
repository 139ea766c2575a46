"""Sentinel clients and job queues keep writing while each machine in turn is killed, paused and partitioned.

The same programs run against three nodes at DC_QUORUM, and against Redis with three Sentinels. A partition separates
one machine from the other two, and clients still reach all three. A pause is the longest time between two acknowledged
writes of one client. A write is lost if it was acknowledged, and its member is not in the set at the end.

The workers of Celery and Sidekiq pop a job before they record it, so a fault can drop a job that the server has kept
and delivered. To tell that from a lost write, every odd job goes to a queue without a worker, which must have it at the
end. An even job that is neither done nor held by the broker is counted as dropped.

Celery, BullMQ and ioredis are installed into .venv/sentinel. Ruby's clients are Debian's ruby-redis and ruby-sidekiq.
Jedis runs if --jedis names its class path. It needs version 4, because version 3 takes all loopback addresses for one.
"""

import argparse
import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.accept.sentinel import servers
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import CLIENT_PORT, REPO, Resp, wait_for
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "sentinel"
TITLE = "Sentinel clients go on within 2 s plus their timeouts, and lose no write"
SHORT = "--systems dynomite-mp --only redis_py ioredis redis_rb dyno_celery --seconds 4 --faults kill"
FOLDER, SOURCES = REPO / ".venv" / "sentinel", Path(__file__).parent / "programs"
FAULTS = ("kill", "pause", "partition")
TIMEOUT_S, GAP_S, FAILOVER_S, SETTLE_S = 0.5, 0.1, 2.0, 10.0
PYTHON = str(FOLDER / "bin" / "python")


class Program(NamedTuple):
    runner: str
    source: str
    is_queue: bool = False
    worker_timeouts_s: float = 0.0
    """The worker's own waits, beyond those of its producer."""
    timeouts_s: float = 2 * TIMEOUT_S
    """It may wait once for the master, and once for the Sentinel on the same machine."""
    fetchers: int = 0
    """The worker's connections that pop a job before they record it. A fault can drop one job of each."""
    database: int = 0
    holds: Sequence[Sequence[str]] = ()
    """The commands that list the jobs which the broker still has."""


class Outcome(NamedTuple):
    pause_s: float
    worker_pause_s: float
    lost: int
    dropped: int


JOB_NUMBER = re.compile(rb'"argsrepr": "\D(\d+)|"args":\[(\d+)\]')
OF_CELERY = ("LRANGE", "parked", "0", "-1"), ("LRANGE", "celery", "0", "-1"), ("HVALS", "unacked")
OF_SIDEKIQ = ("LRANGE", "queue:parked", "0", "-1"), ("LRANGE", "queue:default", "0", "-1")
CELERY_S = 1 + 2 * 1  # kombu drops a silent pop after `brpop_timeout` plus twice `health_check_interval`
POOLS_S = 10 * TIMEOUT_S
"""kombu has two pools in each channel, and uses them in one thread. At a machine that hangs, each old pool waits for
the master, and each new pool for the first Sentinel of the list."""
BULLMQ_S = 5 + 1  # BullMQ drops a silent pop one second after `drainDelay`
SIDEKIQ_S = 2 + 1  # Sidekiq adds its pop's timeout to the socket's, and sleeps after an error
PROGRAMS = {
    "redis_py": Program(PYTHON, "with_redis_py.py"),
    "ioredis": Program("node", "with_ioredis.js"),
    "redis_rb": Program("ruby", "with_redis_rb.rb"),
    "jedis": Program("java", "WithJedis.java"),
    "celery": Program(PYTHON, "with_celery.py", True, CELERY_S + POOLS_S, fetchers=1, database=1, holds=OF_CELERY),
    "bullmq": Program("node", "with_ioredis.js", True, BULLMQ_S),
    "sidekiq": Program("ruby", "with_redis_rb.rb", True, SIDEKIQ_S, fetchers=2, database=4, holds=OF_SIDEKIQ),
    "dyno": Program(PYTHON, "with_dyno.py", timeouts_s=5.0),
    "dyno_celery": Program(PYTHON, "with_celery.py", True, CELERY_S, fetchers=1, database=2, holds=OF_CELERY),
}


def install() -> None:
    if not (FOLDER / "node_modules" / "bullmq").exists():
        subprocess.run([sys.executable, "-m", "venv", FOLDER], check=True)
        subprocess.run([PYTHON, "-m", "pip", "install", "--quiet", "celery", "packaging", "redis"], check=True)
        subprocess.run(["npm", "install", "--silent", "--prefix", FOLDER, "bullmq", "ioredis"], check=True)


@contextlib.contextmanager
def running(name: str, hosts: Sequence[str], folder: Path, class_path: str) -> Iterator[None]:
    program = PROGRAMS[name]
    told = {"PROGRAM": name, "HOSTS": ",".join(hosts), "TIMEOUT_S": str(TIMEOUT_S), "GAP_S": str(GAP_S)}
    told |= {"NODE_PATH": str(FOLDER / "node_modules"), "PYTHONPATH": str(REPO), "CLASSPATH": class_path}
    for ledger in ("SENT", "DONE"):
        told[ledger] = str(folder / f"{name}.{ledger}")
        Path(told[ledger]).touch()
    with contextlib.ExitStack() as stack:
        for role in ("produce", "work")[: 1 + program.is_queue]:
            log = stack.enter_context((folder / f"{name}.{role}.log").open("w"))
            process = subprocess.Popen(
                [program.runner, SOURCES / program.source, role], env=os.environ | told, stdout=log, stderr=log,
                preexec_fn=die_with_parent, start_new_session=True,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
        yield


def ledger(folder: Path, name: str, kind: str) -> dict[str, float]:
    lines = (folder / f"{name}.{kind}").read_text().split("\n")[:-1]
    return {number: float(at_s) for number, at_s in map(str.split, lines)}


def longest_pause(times_s: Sequence[float], begin_s: float, end_s: float) -> float:
    inside = [begin_s, *sorted(one for one in times_s if begin_s < one < end_s), end_s]
    return max(later - earlier for earlier, later in itertools.pairwise(inside))


def strike_all(system: servers.Nodes | servers.RedisWithSentinels, faults: Sequence[str], fault_s: float) -> dict:
    """Strike each machine with each fault, the master first. Return the beginning and the end of each strike."""
    windows: dict[str, list[tuple[float, float]]] = {fault: [] for fault in faults}
    for fault in faults:
        left = list(system.hosts)
        while left:
            master = servers.master_at(system.hosts[0])
            left.remove(victim := master if master in left else left[0])
            begin_s, mend = time.time(), system.strike(fault, victim)
            time.sleep(fault_s)
            mend()
            wait_for(system.is_whole, 120, "all three machines to be back", poll_s=0.3)
            time.sleep(1)
            windows[fault].append((begin_s, time.time()))
    return windows


def held_by(master: str, name: str) -> set[str]:
    program = PROGRAMS[name]
    with Resp(master, CLIENT_PORT, 30) as client:
        if not program.is_queue:
            return set(map(bytes.decode, client.call("SMEMBERS", name)))
        client.call("SELECT", program.database)
        jobs = b"".join(job for words in program.holds for job in client.call(*words))
    return {b"".join(groups).decode() for groups in JOB_NUMBER.findall(jobs)}


def outcome_of(name: str, sent: dict, done: dict, kept: set[str], windows: Sequence[tuple[float, float]]) -> Outcome:
    """A missing write counts for the fault in whose window it was acknowledged."""
    missing = [int(number) for number, at_s in sent.items() if number not in kept and is_within(at_s, windows)]
    dropped = sum(number % 2 == 0 for number in missing) if PROGRAMS[name].fetchers else 0
    pauses_s = (max(longest_pause(list(one.values()), *window) for window in windows) for one in (sent, done))
    return Outcome(next(pauses_s), next(pauses_s) if done else 0, len(missing) - dropped, dropped)


def is_within(at_s: float, windows: Sequence[tuple[float, float]]) -> bool:
    return any(begin_s <= at_s < end_s for begin_s, end_s in windows)


def measure(system, names: Sequence[str], options: argparse.Namespace, folder: Path) -> dict[str, dict]:
    """Return for each program the outcome of each fault and of the whole run, and the number of its writes."""

    def has_done(name: str, since_s: float) -> bool:
        sent = ledger(folder, name, "SENT")
        numbers = ledger(folder, name, "DONE") if PROGRAMS[name].is_queue else sent
        return any(sent.get(number, 0) > since_s for number in numbers)

    with contextlib.ExitStack() as stack:
        for name in names:
            stack.enter_context(running(name, system.hosts, folder, options.jedis))
        for name in names:
            wait_for(lambda name=name: has_done(name, 0), 180, f"{name} to start; see {folder}", poll_s=0.3)
        windows = strike_all(system, options.faults, options.seconds)
        end_s = time.time()
        time.sleep(SETTLE_S)  # for BullMQ to find its stalled jobs
        while time.time() < end_s + 2 * SETTLE_S and not all(has_done(name, end_s) for name in names):
            time.sleep(0.3)
        results = {}
        for name in names:
            held = held_by(str(servers.master_at(system.hosts[0])), name)
            sent, done = ledger(folder, name, "SENT"), ledger(folder, name, "DONE")
            spans = windows | {"all": [(0, end_s)]}
            results[name] = {fault: outcome_of(name, sent, done, held | done.keys(), spans[fault]) for fault in spans}
            results[name]["writes"] = sum(at_s < end_s for at_s in sent.values())
            results[name]["has_stopped"] = not has_done(name, end_s)
        return results


def show(title: str, results: dict[str, dict], faults: Sequence[str]) -> None:
    def cell(one: Outcome) -> str:
        counts = f"{one.lost}{f' ({one.dropped})' if one.dropped else ''}"
        return f"{one.pause_s:.1f} s{f' ({one.worker_pause_s:.1f} s)' if one.worker_pause_s else ''}, {counts}"

    rows = [(title, *(f"{fault}: pause (worker), lost (dropped)" for fault in faults), "writes, lost, dropped")]
    for name, row in results.items():
        totals = f"{row['writes']}, {row['all'].lost}, {row['all'].dropped}" + ", stopped" * row["has_stopped"]
        rows.append((name, *(cell(row[fault]) for fault in faults), totals))
    for name, *cells in rows:
        print(f"{name:<13}" + "".join(f"{one:<43}" for one in cells).rstrip(), flush=True)
    print(f"load average: {os.getloadavg()[0]:.1f}")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--systems", nargs="+", choices=("dynomite-mp", "redis"), default=["dynomite-mp", "redis"])
    parser.add_argument("--only", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--seconds", type=float, default=12, help="of each fault; longer than any allowed pause")
    parser.add_argument("--down-after-ms", type=int, default=500, help="of Redis Sentinel; 500 is peer_silence_ms")
    parser.add_argument("--jedis", default="", metavar="CLASSPATH")
    parser.add_argument("--keep", type=Path, help="a directory for the programs' logs")
    options = parser.parse_args(argv)
    if os.geteuid() or not all(map(shutil.which, ("nft", "npm", "sidekiq", "redis-server"))):
        print("this needs root, and Debian's nftables, npm, ruby-sidekiq and redis-server")
        return SKIPPED
    install()
    findings, names = Findings(), [name for name in options.only if name != "jedis" or options.jedis]
    if names != options.only:
        print("Jedis is left out, because --jedis is not given")
    for title in options.systems:
        is_ours = title == "dynomite-mp"
        system = servers.dynomite_mp() if is_ours else servers.redis_with_sentinels(options.down_after_ms)
        with system as started, tempfile.TemporaryDirectory() as scratch:
            folder = (options.keep or Path(scratch)) / title
            folder.mkdir(parents=True)
            results = measure(started, [one for one in names if is_ours or "dyno" not in one], options, folder)
        show(title, results, options.faults)
        for name, row in results.items() if is_ours else ():
            program = PROGRAMS[name]
            pause_s = max(row[fault].pause_s for fault in options.faults)
            goes_on = pause_s <= FAILOVER_S + program.timeouts_s and not row["has_stopped"]
            findings.check(goes_on, f"{name} goes on after {pause_s:.1f} s")
            findings.check(not row["all"].lost, f"{name} has lost {row['all'].lost} of {row['writes']} writes")
            if program.is_queue:
                pause_s = max(row[fault].worker_pause_s for fault in options.faults)
                most_s = FAILOVER_S + program.timeouts_s + program.worker_timeouts_s
                findings.check(pause_s <= most_s, f"{name}'s worker goes on after {pause_s:.1f} s of {most_s:.0f} s")
            if program.fetchers:
                dropped, strikes = row["all"].dropped, len(options.faults) * len(started.hosts)
                line = f"{name}'s worker has dropped {dropped} jobs in {strikes} faults"
                findings.check(dropped <= program.fetchers * strikes, line)
    return findings.code
