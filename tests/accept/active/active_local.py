"""Sends the whole command table to one of two distant datacenters, and reports each command that takes a round trip."""

import argparse
import contextlib
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from dynomite_mp.protocol.redis.commands import COMMANDS, command_of
from tests.kit.cluster import LEVELS, running_cluster, target
from tests.kit.load.dual_run import RawDriver
from tests.kit.load.memcache_client import Text
from tests.kit.one_node import Findings
from tests.kit.scenarios.all_commands import errands

TOPIC = "active"
TITLE = "no command at a local level waits for another datacenter"
SHORT = "--count 200 --levels DC_ONE,DC_QUORUM"
LAYOUT = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}, "dc2": {"r1": "o"}}
DELAY_MS = 600
ADMINISTRATIVE = (
    "FLUSHDB", "FLUSHALL", "CONFIG SET maxmemory 0", "CONFIG SET notify-keyspace-events Kx", "INFO", "SCRIPT KILL",
    "FUNCTION KILL", "ACL SETUSER app on", "ACL DELUSER app", "ACL SAVE", "ACL LOAD", "ACL LOG", "ACL LOG RESET",
)  # fmt: skip
SCANS = ("DBSIZE", "KEYS *", "SCAN 0 COUNT 1000", "RANDOMKEY", "INFO keyspace", "FLUSHDB")
OF_MEMCACHED = (b"flush_all", b"flush_all 1000")


def slow_commands(driver: RawDriver, count: int, seed: int) -> tuple[set[str], set[str]]:
    """Return the names of the commands that were sent, and the requests that took a round trip twice in a row."""

    def is_slow(asked: list[tuple[bytes, ...]]) -> bool:
        began_s = time.monotonic()
        driver.send(asked)
        return time.monotonic() - began_s >= DELAY_MS / 1000

    known = {name.value for name in driver.send([(b"COMMAND", b"LIST")])[0].value}
    drawn = ([step.args for step in steps] for steps, _ in zip(errands(seed, known), range(count), strict=False))
    sent, slow = set(), set()
    for asked in (*drawn, *([tuple(line.encode().split())] for line in ADMINISTRATIVE)):
        names = {row.name for row in map(command_of, asked) if row}
        if len(slow) < 10:
            sent |= names
            if is_slow(asked) and is_slow(asked):  # a busy machine may pause once
                slow.add(" ".join(sorted(names)))
    return sent, slow


def check_command(findings: Findings, what: str, call: Callable[[], object]) -> None:
    waits_s = []
    for _ in range(2):  # a busy machine may pause once
        began_s = time.monotonic()
        reply = call()
        waits_s.append(time.monotonic() - began_s)
    is_answered = not isinstance(reply, Exception) and b"ERROR" not in str(reply).encode()
    findings.check(is_answered and min(waits_s) < DELAY_MS / 1000, f"{what}: {min(waits_s) * 1000:.0f} ms")


def check_table(findings: Findings, levels: Sequence[str], count: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        (aclfile := Path(directory, "users.acl")).write_text("user default on nopass ~* &* +@all\n")
        settings = {"debug_dc_delay_ms": DELAY_MS, "admin_commands": True, "aclfile": aclfile}
        with running_cluster(LAYOUT, replication="log", **settings) as cluster:
            cluster.wait_leading()
            for seed, (level, node) in enumerate(zip(levels, cluster.nodes, strict=False)):
                with contextlib.closing(RawDriver(target(node), 3, random.Random(seed))) as driver:
                    driver.send([(b"dyno_config:conn_consistency", level.encode())])
                    sent, slow = slow_commands(driver, count, seed)
                findings.check(not slow, f"{level}: {len(sent)} commands were sent, and these waited: {sorted(slow)}")
    print("not sent:", *sorted({row.name for row in COMMANDS if not row.refusal} - sent))


def check_scans(findings: Findings) -> None:
    """Every rack of dc1 lacks a node, but every shard has its majority."""
    layout = {"dc1": {"r1": "ooo", "r2": "ooo", "r3": "ooo"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, replication="log", debug_dc_delay_ms=DELAY_MS) as cluster:
        cluster.wait_leading()
        with cluster.nodes[1].connect(30) as client:
            client.call("MSET", *range(600))
            for node in cluster.nodes[0:9:4]:
                node.stop()
            findings.check(client.call("DBSIZE") == 300, "DBSIZE counts all keys while no rack is complete")
            for line in SCANS:
                check_command(findings, f"{line} while no rack is complete", partial(client.call, *line.split()))


def check_memcached(findings: Findings) -> None:
    with running_cluster(LAYOUT, data_store="memcache", replication="log", debug_dc_delay_ms=DELAY_MS) as cluster:
        cluster.wait_leading()
        with Text(cluster.nodes[0].host) as client:
            for line in OF_MEMCACHED:
                client.set(b"key", b"value")
                check_command(findings, line.decode(), partial(client.call, line))


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--count", type=int, default=6000, help="requests at each level")
    parser.add_argument("--levels", default=",".join(LEVELS[:3]))
    options, findings = parser.parse_known_args(argv)[0], Findings()
    check_table(findings, options.levels.split(","), options.count)
    check_scans(findings)
    check_memcached(findings)
    return findings.code
