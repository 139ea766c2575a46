"""The figures of the manual's sizing example: three racks at DC_QUORUM, with redis-benchmark at the leader."""

import argparse
import csv
import shutil
import subprocess
from collections.abc import Sequence

import psutil

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "cluster"
TITLE = "requests a second, latency and the leader's CPU time, for sizing"
CLIENTS = {1: 3_000, 50: 60_000}  # with their numbers of requests


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="cluster_sizing", description=TITLE)
    parser.add_argument("--short", action="store_true", help="a tenth of the requests")
    options, findings = parser.parse_args(argv), Findings()
    if not shutil.which("redis-benchmark"):
        print("this needs redis-benchmark")
        return SKIPPED
    with running_cluster(LAYOUTS["1x3"], read_consistency="DC_QUORUM", write_consistency="DC_QUORUM") as cluster:
        leader = cluster.leader_of(b"k")
        worker = psutil.Process(leader.pid_of("io[0]"))
        for name, clients in ((name, clients) for name in ("get", "set") for clients in CLIENTS):
            requests, before_s = CLIENTS[clients] // (10 if options.short else 1), sum(worker.cpu_times()[:2])
            words = f"-h {leader.host} -p {CLIENT_PORT} -t {name} -c {clients} -n {requests} -d 100 -r 100000 --csv"
            done = subprocess.run(["redis-benchmark", *words.split()], capture_output=True, text=True, check=True)
            (row,) = csv.DictReader(done.stdout.splitlines())
            cpu_us = (sum(worker.cpu_times()[:2]) - before_s) / requests * 1e6
            latency = f"median {row['p50_latency_ms']} ms, 99th percentile {row['p99_latency_ms']} ms"
            line = f"{row['test']}, {clients} clients: {float(row['rps']):.0f}/s, {latency}, io[0] {cpu_us:.0f} us"
            findings.check(float(row["rps"]) > 0, line)
    return findings.code
