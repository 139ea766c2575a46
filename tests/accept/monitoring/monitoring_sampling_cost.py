"""Measures the share of an io worker's CPU time that goes to sampling keys and timing commands.

perf attributes the time to the three functions of workers/io/path/samples.pyx. A comparison of two builds could not
show so small a difference. Pipelined reads at a lone node are the cheapest requests, so the share is highest there.
"""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.kit.cluster import running_cluster
from tests.kit.nodes import CLIENT_PORT, Node
from tests.kit.one_node import SKIPPED, Findings, options

TOPIC = "monitoring"
TITLE = "finding hot keys costs less than 2 % of an io worker's CPU time"
MOST_PERCENT = 2.0
REQUESTS_BY_PIPELINE = {1: 200_000, 16: 4_000_000}
SHARE = re.compile(r"^\s*([\d.]+)%.*_(prepare_sample|count_for_sample|time_command)\b", re.MULTILINE)


def shares(node: Node, pipeline: int, requests: int) -> dict[str, float]:
    load = f"redis-benchmark -h {node.host} -p {CLIENT_PORT} -t get -r 100000 -c 50 -P {pipeline} -n {requests} -q"
    with tempfile.TemporaryDirectory() as folder:
        record = f"perf record -N -e cpu-clock -F 10000 -p {node.pid_of('io[0]')} -o {Path(folder, 'perf.data')} --"
        subprocess.run([*record.split(), *load.split()], capture_output=True, check=True)
        report = ["perf", "report", "--stdio", "--sort=symbol", "-i", "perf.data"]
        text = subprocess.run(report, cwd=folder, capture_output=True, text=True, check=True).stdout
    return {name: float(percent) for percent, name in SHARE.findall(text)}


def main(argv: Sequence[str]) -> int:
    if not (shutil.which("perf") and shutil.which("redis-benchmark")):
        print("this needs perf and redis-benchmark")
        return SKIPPED
    findings, part = Findings(), 4 if options(argv, TITLE).short else 1
    with running_cluster({"dc1": {"r1": "o"}}) as cluster:
        for pipeline, requests in REQUESTS_BY_PIPELINE.items():
            found = shares(cluster.nodes[0], pipeline, requests // part)
            timing = found.pop("time_command", 0.0)
            findings.check(
                0 < sum(found.values()) < MOST_PERCENT,
                f"pipelines of {pipeline}: sampling {sum(found.values()):.2f} %, timing commands {timing:.2f} %",
            )
    return findings.code
