"""Redis' own tests: of those that a bare server passes, nodes in front of the same servers pass all but those listed.

REDIS_SOURCE names the source tree of the installed redis-server (7.0); tclsh runs its tests, each file at a new server.
A test that fails or hangs often spoils the connections of those behind it, so its file runs again without it; those of
redis_suite.md are left out from the start.

With `--cluster` every connection begins with SELECT 1, at the one of three racks of two nodes that leads that database:
the tests set and look at things that only one datastore has.

With `--follower` the tests use database 0 at a follower of three racks of one node. The nodes have default settings,
except for `admin_commands`. redis_suite.md says what the tests' client then sends in addition.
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
from typing import NamedTuple

from tests.kit.cluster import LAYOUTS, Cluster, running_cluster
from tests.kit.faults import replica_of_nothing
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import CLIENT_PORT, Node
from tests.kit.one_node import Findings

TOPIC = "redis_suite"
TITLE = "nodes pass what a bare server passes of Redis' own tests"
SHORT = "--only type/incr"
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
MADE_READ_ONLY = re.compile(rb"(replicaof|slaveof) (?:127\.0\.0\.1|local\w+) \d+")
NOT_YET_BLOCKED = re.compile(rb"(\$rd XREAD\w* .*BLOCK 0 .*\n)(?= +r )")
"""These tests race a write with a blocking command of another connection. Redis 7.2 waits between the two."""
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
AT_FOLLOWER = """
rename ::redis::__dispatch__ ::redis::dispatch_as_it_is
proc call_aside {host args} {
    if {$::env(OTHER_NODES) eq ""} return
    set client [redis $host $::port]
    try {::redis::dispatch_as_it_is $::redis::id {*}$args} finally {$client close}
}
proc ::redis::__dispatch__ {id method args} {
    switch -nocase -regexp -- "$method [lindex $args 0]" {
        {^debug (set-active-expire|quicklist-packed-threshold|set-disable-deny-scripts)$} {
            foreach host $::env(OTHER_NODES) {call_aside $host debug {*}$args}
        }
        {^(debug (reload|loadaof|digest|object|htstats)|latency histogram|save |bgsave |bgrewriteaof )} {
            call_aside $::host wait 2 0
        }
        {^(m?get|set) } {
            if {[string match *tracking* $::curfile]} {call_aside $::host wait 2 0}
        }
    }
    ::redis::dispatch_as_it_is $id $method {*}$args
}
"""


class Target(NamedTuple):
    host: str
    port: int
    other_nodes: Sequence[str] = ()


Server = Callable[[], contextlib.AbstractContextManager[Target]]


@contextlib.contextmanager
def bare_server() -> Iterator[Target]:
    with BareStore(options=STORE_OPTIONS) as bare:
        yield Target(bare.host, bare.port)


@contextlib.contextmanager
def one_node() -> Iterator[Target]:
    layout = {"dc1": {"r1": "o"}}
    with bare_server() as (host, port, _), running_cluster(layout, servers=[f"{host}:{port}:1"], **SETTINGS) as cluster:
        yield Target(cluster.nodes[0].host, CLIENT_PORT)


@contextlib.contextmanager
def cluster_of(layout: str, **settings: str) -> Iterator[Cluster]:
    with contextlib.ExitStack() as stack:

        def prepare(nodes: list[Node]) -> None:
            for node in nodes:
                node.conf["servers"] = ["{}:{}:1".format(*stack.enter_context(bare_server()))]

        cluster = stack.enter_context(running_cluster(LAYOUTS[layout], prepare=prepare, **settings))
        cluster.wait_leading()
        yield cluster


@contextlib.contextmanager
def six_nodes() -> Iterator[Target]:
    with cluster_of("3x2", **SETTINGS) as cluster:
        yield Target(cluster.leader_of(b"", 1).host, CLIENT_PORT)


@contextlib.contextmanager
def follower() -> Iterator[Target]:
    with cluster_of("1x3", admin_commands="true") as cluster:
        leader = cluster.leader_of(b"")
        chosen, other = (node for node in cluster.nodes if node is not leader)
        logged = len(chosen.log())
        yield Target(chosen.host, CLIENT_PORT, (leader.host, other.host))
        if "this node is the leader" in chosen.log()[logged:]:
            print("    the follower has been elected during a run of the next file", flush=True)


def output_of(source: Path, unit: str, server: Server, skipped: Sequence[str]) -> str:
    with server() as (host, port, others), tempfile.TemporaryFile("w+", errors="replace") as log:
        options = f"--host {host} --port {port} --singledb --durable --clients 1 --timeout {TEST_S}"
        options += f" --single unit/{unit} --baseport {10_000 + os.getpid() % 300 * 32}"  # its own, on 127.0.0.1
        skips = [word for name in skipped for word in ("--skiptest", name)]
        environment = {**os.environ, "TERM": "dumb", "OTHER_NODES": " ".join(others)}
        with subprocess.Popen(
            ["tclsh", "tests/test_helper.tcl", *options.split(), *skips],
            cwd=source, stdout=log, stderr=log, start_new_session=True, env=environment,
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


def copy_tests(source: Path, copy: Path, *, is_cluster: bool, is_follower: bool) -> None:
    shutil.copytree(source / "tests", copy / "tests")
    _, host, port = replica_of_nothing()
    for path in (copy / "tests" / "unit").glob("*.tcl"):  # a real server could be listening on their fixed ports
        path.write_bytes(MADE_READ_ONLY.sub(rf"\1 {host} {port}".encode(), path.read_bytes()))
    groups = copy / "tests" / "unit" / "type" / "stream-cgroups.tcl"
    groups.write_bytes(NOT_YET_BLOCKED.sub(rb"\1wait_for_blocked_clients_count 1\n", groups.read_bytes()))
    with (copy / "tests" / "support" / "redis.tcl").open("a") as client:
        client.write(SELECTING if is_cluster else AT_FOLLOWER if is_follower else "")
    if is_cluster:
        events = copy / "tests" / "unit" / "pubsub.tcl"  # the number that it expects in keyspace events
        events.write_text(events.read_text().replace("set db 0", "set db 1"))


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--only", choices=UNITS, nargs="+", default=UNITS)
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--cluster", action="store_true", help="database 1 of three racks of two nodes")
    form.add_argument("--follower", action="store_true", help="a follower of three racks, with default settings")
    options = parser.parse_args(argv)
    source, findings = Path(os.environ.get("REDIS_SOURCE", "")), Findings()
    if not ((source / "tests" / "test_helper.tcl").exists() and shutil.which("tclsh")):
        findings.check(False, "this needs tclsh, and the source of Redis 7.0 where REDIS_SOURCE says")
        return findings.code
    parts = LISTED.read_text(encoding="utf-8").split("\n## ")
    listed, with_log, at_follower = (re.findall(r"`` (.+?) ``", part) for part in parts)
    server = follower if options.follower else six_nodes if options.cluster else one_node
    more = with_log + at_follower if options.follower else with_log if options.cluster else []
    listed, most = listed + more, FAILURES_MOST + len(more)
    total, failures, unlisted = 0, 0, 0
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        copy_tests(source, copy, is_cluster=options.cluster, is_follower=options.follower)
        for unit in options.only:
            wanted = [name for name, why in outcomes(copy, unit, bare_server).items() if not why]
            found = outcomes(copy, unit, server, listed)
            failed = {name: why for name in wanted if (why := found.get(name, "it has not run"))}
            lines = [f"    {name}: {why[:200]}" for name, why in failed.items() if name not in listed]
            print(f"{unit}: {len(wanted) - len(failed)} of {len(wanted)}", *lines, sep="\n", flush=True)
            total, failures, unlisted = total + len(wanted), failures + len(failed), unlisted + len(lines)
    findings.check(total > 0 and not unlisted, f"{unlisted} of {total} fail and are not in {LISTED.name}")
    findings.check(failures <= most, f"{failures} fail in all, at most {most} may")
    return findings.code
