"""Restores a backup into three racks, and sends the same RESTORE commands to one Redis with `redis-cli --pipe`.

The restore's time is that of the whole command: starting, checking the files, and writing at DC_QUORUM.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import hiredis

from dynomite_mp.backup.rdb_file import file_pieces, read_batches
from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings
from tests.kit.transfers import Command, at, succeeds

TOPIC = "backup"
TITLE = "restore writes 30,000 keys a second into three racks"
SHORT = "--keys 100000 --rounds 1"
ALONE = True
PROMISED = 30_000


def restore_s(directory: Path, count: int) -> float:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
        began_s = time.monotonic()
        with Command("restore", directory / "b", "--work-dir", directory / "work", *at(cluster.nodes[0])) as command:
            result = command.result()
        seconds = time.monotonic() - began_s
        cluster.wait_quiet()
        assert result["ok"] and data_sets.keys_in(cluster.nodes) == 3 * count, result
    return seconds


def pipe_s(commands: Path, count: int) -> float:
    with kit.server() as store, kit.connect(store) as link, commands.open("rb") as file:
        began_s = time.monotonic()
        arguments = ["redis-cli", "-h", store.host, "-p", str(store.port), "--pipe"]
        subprocess.run(arguments, stdin=file, capture_output=True, check=True)
        seconds = time.monotonic() - began_s
        assert link.call("DBSIZE") == count
    return seconds


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="backup_speed", description=TITLE)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_known_args(argv)[0]
    count, findings = options.keys, Findings()
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        with running_cluster({"dc1": {"r1": "o"}}) as cluster, cluster.nodes[0].connect(60) as link:
            data_sets.fill(link, 0, count)
            succeeds("backup", "create", directory / "b", *at(cluster.nodes[0]))
        (stored,) = directory.glob("b/*/*.rdb.gz")
        with (directory / "commands").open("wb") as file:
            for batch in read_batches(stored.name, file_pieces(stored)):
                commands = (("RESTORE", one.key, one.expires_ms, one.dump, "REPLACE", "ABSTTL") for one in batch)
                file.writelines(map(hiredis.pack_command, commands))
        rounds = [(restore_s(directory, count), pipe_s(directory / "commands", count)) for _ in range(options.rounds)]
    for ours_s, theirs_s in rounds:
        print(f"     restore {count / ours_s:,.0f} keys a second, redis-cli --pipe {count / theirs_s:,.0f}")
    ours, theirs = (count / statistics.median(seconds) for seconds in zip(*rounds, strict=True))
    findings.goal(ours >= PROMISED, f"medians: restore {ours:,.0f} keys a second, redis-cli --pipe {theirs:,.0f}")
    return findings.code
