"""Counters grow all the time. A FLUSHALL deletes them, and `restore --at` brings back those of a second before."""

import bisect
import json
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings, options
from tests.kit.transfers import Command, at, succeeds, use_server

TOPIC = "backup"
TITLE = "restore --at a second before a FLUSHALL gives the counters of that moment"
COUNTERS = [f"counter:{number}" for number in range(100)]
COUNTING_S = 3
PRECISION_S = 0.25  # a mark every 0.1 s, and the time that it takes to read it


def undo_flushall(binary: str, directory: Path, findings: Findings) -> None:
    layout = {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}
    with running_cluster(layout, prepare=partial(use_server, binary), write_consistency="DC_QUORUM") as cluster:
        node, location, sent_s, answered_s = cluster.nodes[0], directory / "backups", [], []
        cluster.wait_leading()
        with Command("backup", "create", location, "--follow", *at(node)) as recording, node.connect(30) as link:
            recording.wait_for("recording changes")
            until_s = time.time() + COUNTING_S
            while time.time() < until_s:
                sent_s.append(time.time())
                kit.run(link, [("INCR", key) for key in COUNTERS])
                answered_s.append(time.time())
            moment_s = round(time.time() - 1, 3)
            kit.run(link, [("FLUSHALL",), ("SET", "later", 1)])
            recorded = recording.stop()
            assert recorded["ok"], recorded
            print(*recorded["notes"], sep="\n")
        options = "--at", moment_s, "--replace", "--server", binary, "--work-dir", directory / "work"
        succeeds("restore", location, *options, *at(node))
        counts = [int(count) for count in node.call("MGET", *COUNTERS)]
        least, most = bisect.bisect(answered_s, moment_s - PRECISION_S), bisect.bisect(sent_s, moment_s)
        label = json.loads(next(location.glob("*/manifest.json")).read_text())["files"][0]["server"]
        findings.check(
            least <= min(counts) and max(counts) <= most and node.call("DBSIZE") == len(COUNTERS),
            f"{label}: the counters are {min(counts)} to {max(counts)}. They were {most} at that moment, "
            f"{least} {PRECISION_S} s before it, and {len(sent_s)} at the FLUSHALL",
        )
        assert node.command("repair", "--conf", str(node.conf_path), timeout_s=120).returncode == 0
        findings.check(not cluster.replica_problems() and node.call("DBSIZE") == len(COUNTERS), "a repair keeps them")


def main(argv: Sequence[str]) -> int:
    findings = Findings()
    for binary in kit.servers()[: 1 if options(argv, TITLE).short else None]:
        with tempfile.TemporaryDirectory() as folder:
            undo_flushall(binary, Path(folder), findings)
    return findings.code
