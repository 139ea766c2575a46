"""Redis' own tests: of those that a bare server passes, nodes in front of the same servers pass all but those listed.

REDIS_SOURCE names the source tree of the installed redis-server (7.0); tclsh runs its tests, each file at a new server.
A test that fails or hangs often spoils the connections of those behind it, so its file runs again without it; those of
redis_suite.md are left out from the start.

With `--cluster` every connection begins with SELECT 1, at the one of three racks of two nodes that leads that database:
the tests set and look at things that only one datastore has.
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
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.faults import replica_of_nothing
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import CLIENT_PORT, Node
from tests.kit.one_node import Findings

TOPIC = "redis_suite"
TITLE = "nodes pass what a bare server passes of Redis' own tests"
UNITS = (
    *(f"type/{name}" for name in ("string", "incr", "hash", "list", "list-2", "list-3", "set", "zset")),
    *("type/stream", "type/stream-cgroups"),
    *("expire", "scan", "bitops", "bitfield", "geo", "dump", "info-command", "quit", "keyspace", "sort", "hyperloglog"),
    *("scripting", "functions", "multi", "pubsub", "protocol", "other", "introspection", "introspection-2", "slowlog"),
    *("latency-monitor", "pause", "tracking", "lazyfree", "querybuf", "violations"),
)
"""Those of tests/unit that have tests for a server which runs already."""
FAILURES_MOST = 19
RUNS_MOST = 12
LISTED = Path(__file__).with_suffix(".md")
LOG_HEADING = "## With the replication log"
MADE_READ_ONLY = re.compile(rb"(replicaof|slaveof) (?:127\.0\.0\.1|local\w+) \d+")
TEST_S, FILE_S = 120, 900  # a slow test has its time
STORE_OPTIONS = ("--enable-debug-command", "yes", "--enable-protected-configs", "yes")
SETTINGS = {"admin_commands": "true", "peer_silence_ms": "30000", "timeout": "60000"}  # some scripts take seconds
SELECTING = """
rename redis redis_as_it_is
proc redis {args} {
    set client [redis_as_it_is {*}$args]
    puts -nonewline [$client channel] "SELECT 1\\r\\n"
    flush [$client channel]
    gets [$client channel]
    return $client
}
"""

Server = Callable[[], contextlib.AbstractContextManager[tuple[str, int]]]


@contextlib.contextmanager
def bare_server() -> Iterator[tuple[str, int]]:
    with BareStore(options=STORE_OPTIONS) as bare:
        yield bare.host, bare.port


@contextlib.contextmanager
def one_node() -> Iterator[tuple[str, int]]:
    layout = {"dc1": {"r1": "o"}}
    with bare_server() as (host, port), running_cluster(layout, servers=[f"{host}:{port}:1"], **SETTINGS) as cluster:
        yield cluster.nodes[0].host, CLIENT_PORT


@contextlib.contextmanager
def six_nodes() -> Iterator[tuple[str, int]]:
    with contextlib.ExitStack() as stack:

        def prepare(nodes: list[Node]) -> None:
            for node in nodes:
                node.conf["servers"] = ["{}:{}:1".format(*stack.enter_context(bare_server()))]

        cluster = stack.enter_context(running_cluster(LAYOUTS["3x2"], prepare=prepare, **SETTINGS))
        cluster.wait_leading()
        yield cluster.leader_of(b"", 1).host, CLIENT_PORT


def output_of(source: Path, unit: str, server: Server, skipped: Sequence[str]) -> str:
    with server() as (host, port), tempfile.TemporaryFile("w+", errors="replace") as log:
        options = f"--host {host} --port {port} --singledb --durable --clients 1 --timeout {TEST_S}"
        options += f" --single unit/{unit} --baseport {10_000 + os.getpid() % 300 * 32}"  # its own, on 127.0.0.1
        skips = [word for name in skipped for word in ("--skiptest", name)]
        with subprocess.Popen(
            ["tclsh", "tests/test_helper.tcl", *options.split(), *skips],
            cwd=source, stdout=log, stderr=log, start_new_session=True, env={**os.environ, "TERM": "dumb"},
        ) as suite:  # fmt: skip
            with contextlib.suppress(subprocess.TimeoutExpired):  # what it has not reached has not passed
                suite.wait(FILE_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(suite.pid, signal.SIGKILL)
        log.seek(0)
        return log.read()


def outcomes(source: Path, unit: str, server: Server, listed: Sequence[str] = ()) -> dict[str, str]:
    """Why each test has failed, by its name; empty for one that has passed."""
    own_faults: dict[str, str] = {}
    while True:
        text = output_of(source, unit, server, [*listed, *own_faults])
        passed = dict.fromkeys(re.findall(r"(?m)^\[ok\]: (.*) \(\d+ ms\)$", text), "")
        failed = dict(re.findall(r"(?m)^\[err\]: (.*) in tests/.*\n+(.*)", text))
        failed |= dict.fromkeys(re.findall(r"\(IN PROGRESS\) (.*)", text), "it hangs")
        if not failed or (server is bare_server and "it hangs" not in failed.values()) or len(own_faults) == RUNS_MOST:
            return passed | failed | own_faults
        first = next(iter(failed))
        if first in own_faults:  # two tests of one name
            return passed | failed | own_faults
        own_faults[first] = failed[first]


def copy_tests(source: Path, copy: Path, *, is_cluster: bool) -> None:
    shutil.copytree(source / "tests", copy / "tests")
    _, host, port = replica_of_nothing()
    for path in (copy / "tests" / "unit").glob("*.tcl"):  # a real server could be listening on their fixed ports
        path.write_bytes(MADE_READ_ONLY.sub(rf"\1 {host} {port}".encode(), path.read_bytes()))
    if is_cluster:
        with (copy / "tests" / "support" / "redis.tcl").open("a") as client:
            client.write(SELECTING)
        events = copy / "tests" / "unit" / "pubsub.tcl"  # the number that it expects in keyspace events
        events.write_text(events.read_text().replace("set db 0", "set db 1"))


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--short", action="store_true", help="the first file")
    parser.add_argument("--only", choices=UNITS, nargs="+", default=UNITS)
    parser.add_argument("--cluster", action="store_true", help="database 1 of three racks of two nodes")
    options = parser.parse_args(argv)
    source, findings = Path(os.environ.get("REDIS_SOURCE", "")), Findings()
    if not ((source / "tests" / "test_helper.tcl").exists() and shutil.which("tclsh")):
        findings.check(False, "this needs tclsh, and the source of Redis 7.0 where REDIS_SOURCE says")
        return findings.code
    parts = LISTED.read_text(encoding="utf-8").split(LOG_HEADING)
    listed, with_log = (re.findall(r"`` (.+?) ``", part) for part in parts)
    with_log = with_log if options.cluster else []
    listed, most = listed + with_log, FAILURES_MOST + len(with_log)
    total, failures, unlisted = 0, 0, 0
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        copy_tests(source, copy, is_cluster=options.cluster)
        for unit in options.only[:1] if options.short else options.only:
            wanted = [name for name, why in outcomes(copy, unit, bare_server).items() if not why]
            found = outcomes(copy, unit, six_nodes if options.cluster else one_node, listed)
            failed = {name: why for name in wanted if (why := found.get(name, "it has not run"))}
            lines = [f"    {name}: {why[:200]}" for name, why in failed.items() if name not in listed]
            print(f"{unit}: {len(wanted) - len(failed)} of {len(wanted)}", *lines, sep="\n", flush=True)
            total, failures, unlisted = total + len(wanted), failures + len(failed), unlisted + len(lines)
    findings.check(total > 0 and not unlisted, f"{unlisted} of {total} fail and are not in {LISTED.name}")
    findings.check(failures <= most, f"{failures} fail in all, at most {most} may")
    return findings.code
