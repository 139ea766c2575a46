"""One node becomes three racks of two nodes and then gains a second datacenter, while Celery runs jobs."""

import argparse
import contextlib
import os
import subprocess
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.accept.compatibility.programs import ROOT, RUNNERS, end_group, install
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import CLIENT_PORT, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios import moves

TOPIC = "moves"
TITLE = "Celery loses no job and runs none twice while the cluster grows"
SHORT = ""
SOURCE = ROOT / "tests" / "kit" / "programs_as_written" / "with_celery.py"
STEPS = {
    "three racks of two nodes": [("dc1", "r1"), *[("dc1", "r2"), ("dc1", "r3")] * 2],
    "a second datacenter": [("dc2", "r1"), ("dc2", "r2")],
}
JOBS_BETWEEN = 200


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="moves_celery", description=TITLE)
    parser.add_argument("--python", help="an interpreter that has Celery; by default one is installed")
    options, findings = parser.parse_known_args(argv)[0], Findings()
    if not options.python:
        install()
    with moves.own_nodes() as nodes, tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        (first,) = moves.started(nodes, {"dc1": {"r1": 1}}, homes=["dc1 database 1"], debug_dc_delay_ms=80)
        ledger, sent, log_path = (Path(folder) / name for name in ("ledger", "sent", "log"))
        ledger.touch()
        told = {"REDIS_URL": f"redis://{first.host}:{CLIENT_PORT}/1", "LEDGER": ledger, "SENT": sent}
        log = stack.enter_context(log_path.open("w"))

        def start(role: str) -> subprocess.Popen[bytes]:
            process = subprocess.Popen(
                [options.python or RUNNERS[".py"][0], SOURCE, role], stdout=log, stderr=log, start_new_session=True,
                env={**os.environ, **told, "FIRST": "0", "JOBS": str(10**9)}, preexec_fn=die_with_parent,
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(end_group, process.pid)
            return process

        def done() -> list[str]:
            return ledger.read_text().split()

        def wait_for_jobs() -> None:
            wanted = len(done()) + JOBS_BETWEEN
            wait_for(lambda: len(done()) >= wanted, 120, "more jobs", poll_s=0.1)

        worker, producer = start("work"), start("produce")
        for name, places in STEPS.items():
            new = moves.start_waiting(nodes, first, places)
            wait_for_jobs()
            before, took_s = len(done()), moves.change(first, add=new)
            print(f"{name}: {took_s:.1f} s, during which {len(done()) - before} jobs ran", flush=True)
        wait_for_jobs()
        are_running = worker.poll() is None and producer.poll() is None
        findings.check(are_running, f"Celery has kept running{'' if are_running else log_path.read_text()[-2000:]}")
        end_group(producer.pid)
        acknowledged = set(sent.read_text().split())
        with contextlib.suppress(AssertionError):  # the check below counts those that are missing
            wait_for(lambda: acknowledged.issubset(done()), 70, poll_s=0.1)
        runs = Counter(done())
        lost, doubled = len(acknowledged - runs.keys()), sum(count > 1 for count in runs.values())
        findings.check(not (lost or doubled), f"{len(runs)} jobs: {lost} lost, {doubled} ran twice")
        moves.wait_equal_racks(nodes.made, database=1)
    return findings.code
