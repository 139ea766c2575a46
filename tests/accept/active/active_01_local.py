"""Sends the whole command table to one of two distant datacenters, and reports each command that takes a round trip."""

import argparse
import contextlib
import random
import time
from collections.abc import Sequence

from dynomite_mp.proto.redis.commands import COMMANDS, command_of
from tests.kit.cluster import LEVELS, running_cluster, target
from tests.kit.load.dual_run import RawDriver
from tests.kit.one_node import Findings
from tests.kit.scenarios.all_commands import errands

TOPIC = "active"
TITLE = "no command at a local level waits for another datacenter"
LAYOUT = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}, "dc2": {"r1": "o"}}
DELAY_MS = 600
WAITING = {"script|kill", "function|kill", *(f"acl|{verb}" for verb in ("setuser", "deluser", "load", "save", "log"))}
"""Their reply is about every node. docs/commands.md lists them."""
ADMINISTRATIVE = ("FLUSHDB", "FLUSHALL", "CONFIG SET maxmemory 0", "CONFIG SET notify-keyspace-events Kx", "INFO")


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
        if not names & WAITING and len(slow) < 10:
            sent |= names
            if is_slow(asked) and is_slow(asked):  # a busy machine may pause once
                slow.add(" ".join(sorted(names)))
    return sent, slow


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--count", type=int, default=6000, help="requests at each level")
    options, findings = parser.parse_known_args(argv)[0], Findings()
    with running_cluster(LAYOUT, replication="log", debug_dc_delay_ms=DELAY_MS, admin_commands=True) as cluster:
        cluster.wait_leading()
        for seed, (level, node) in enumerate(zip(LEVELS[:3], cluster.nodes, strict=False)):
            with contextlib.closing(RawDriver(target(node), 3, random.Random(seed))) as driver:
                driver.send([(b"dyno_config:conn_consistency", level.encode())])
                sent, slow = slow_commands(driver, options.count, seed)
            findings.check(not slow, f"{level}: {len(sent)} commands were sent, and these waited: {sorted(slow)}")
    print("not sent:", *sorted({row.name for row in COMMANDS if not row.refusal} - sent))
    return findings.code
