"""Redis' own tests: of those that a bare server passes, a node in front of the same server passes all but a few.

REDIS_SOURCE names the source tree of the installed redis-server (7.0); tclsh runs its tests, each file at a new server.
A test that hangs has failed, and its file runs again without it. Those that play a follower (SYNC) are not run, nor
those that the suite calls slow.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.accept.cluster_parts import running_cluster
from tests.accept.one_node import Findings
from tests.e2e.harness import CLIENT_PORT
from tests.load.bare_store import BareStore

TOPIC = "redis_suite"
TITLE = "one node passes what a bare server passes of Redis' own tests"
UNITS = (
    *(f"type/{name}" for name in ("string", "incr", "hash", "list", "list-3", "set", "zset")),
    *("type/stream", "type/stream-cgroups"),
    *("expire", "scan", "bitops", "bitfield", "geo", "dump", "info-command", "quit", "keyspace", "sort", "hyperloglog"),
    *("scripting", "functions", "multi", "pubsub", "protocol", "other", "introspection", "introspection-2", "slowlog"),
    *("latency-monitor", "pause", "tracking"),
)
FAILURES_MOST = 19
HANGS_MOST = 3
SPINNING = "test (function|script) kill|Timedout|function stats$|script timeout"
"""These wait until PING answers BUSY, which that of a node never does, and leave their script running."""
TEST_S, FILE_S = 30, 400


@contextlib.contextmanager
def server(is_node: bool) -> Iterator[tuple[str, int]]:
    with BareStore(options=("--enable-debug-command", "yes", "--enable-protected-configs", "yes")) as bare:
        if not is_node:
            yield bare.host, bare.port
            return
        settings = {"servers": [f"{bare.host}:{bare.port}:1"], "admin_commands": "true"}
        with running_cluster({"dc1": {"r1": "o"}}, **settings) as cluster:
            yield cluster.nodes[0].host, CLIENT_PORT


def output_of(source: Path, unit: str, is_node: bool, skipped: Sequence[str]) -> str:
    with server(is_node) as (host, port), tempfile.TemporaryFile("w+", errors="replace") as log:
        options = f"--host {host} --port {port} --singledb --durable --clients 1 --timeout {TEST_S}"
        options += f" --single unit/{unit}"
        skips = [word for name in skipped for word in ("--skiptest", name)]
        with subprocess.Popen(
            ["tclsh", "tests/test_helper.tcl", *options.split(), "--tags", "-slow -needs:repl", *skips],
            cwd=source, stdout=log, stderr=log, start_new_session=True, env={**os.environ, "TERM": "dumb"},
        ) as suite:  # fmt: skip
            with contextlib.suppress(subprocess.TimeoutExpired):  # what it has not reached has not passed
                suite.wait(FILE_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(suite.pid, signal.SIGKILL)
        log.seek(0)
        return log.read()


def outcomes(source: Path, unit: str, is_node: bool) -> dict[str, str]:
    """Why each test has failed, by its name; empty for one that has passed."""
    hung: list[str] = []
    left_out = ["/" + SPINNING] if is_node else []
    while True:
        text = output_of(source, unit, is_node, left_out + hung)
        hanging = re.findall(r"\(IN PROGRESS\) (.*)", text)
        hung += hanging
        if not hanging or len(hung) > HANGS_MOST:
            passed = dict.fromkeys(re.findall(r"(?m)^\[ok\]: (.*) \(\d+ ms\)$", text), "")
            failed = re.findall(r"(?m)^\[err\]: (.*) in tests/.*\n+(.*)", text)
            return passed | dict(failed) | dict.fromkeys(hung, "it hangs")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--short", action="store_true", help="the first file")
    parser.add_argument("--only", choices=UNITS, nargs="+", default=UNITS)
    options = parser.parse_args(argv)
    source, findings = Path(os.environ.get("REDIS_SOURCE", "")), Findings()
    if not ((source / "tests" / "test_helper.tcl").exists() and shutil.which("tclsh")):
        findings.check(False, "this needs tclsh, and the source of Redis 7.0 where REDIS_SOURCE says")
        return findings.code
    total = failures = 0
    for unit in options.only[:1] if options.short else options.only:
        wanted = [name for name, why in outcomes(source, unit, False).items() if not why]
        found = outcomes(source, unit, True)
        failed = [f"    {name}: {why[:200]}" for name in wanted if (why := found.get(name, "it has not run"))]
        print(f"{unit}: {len(wanted) - len(failed)} of {len(wanted)}", *failed, sep="\n", flush=True)
        total, failures = total + len(wanted), failures + len(failed)
    findings.check(total > 0 and failures <= FAILURES_MOST, f"{failures} of {total} fail, at most {FAILURES_MOST} may")
    return findings.code
