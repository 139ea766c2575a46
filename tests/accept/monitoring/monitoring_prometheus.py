"""Tests the alert rules with promtool. Then lets a real Prometheus scrape a cluster, and kills a node.

The rules run as they are shipped, so the alert takes its full minute. Grafana itself is not run: the test sends every
query of the dashboard to Prometheus.
"""

import contextlib
import json
import math
import shutil
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.accept.monitoring.traffic import fill, traffic
from tests.kit.admin_port import get
from tests.kit.faults import FAULTS, running_stage
from tests.kit.nodes import REPO, STATS_PORT, Node, wait_for
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "monitoring"
TITLE = "Prometheus fires an alert after a node is killed, and every query of the dashboard returns data"
SHORT = ""
LAYOUT = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}, "dc2": {"r1": "o"}}
FILES = REPO / "conf/monitoring"
JOB = "cache"
PORT = 9090

Query = Callable[[str], list[dict[str, Any]]]


@contextlib.contextmanager
def prometheus(nodes: Sequence[Node]) -> Iterator[Query]:
    address = f"{nodes[0].host}:{PORT}"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def query(expression: str) -> list[dict[str, Any]]:
        url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with opener.open(url, timeout=20) as response:
            return list(json.load(response)["data"]["result"])

    settings = {
        "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
        "rule_files": [str(FILES / "alerts.yml")],
        "scrape_configs": [
            {"job_name": JOB, "static_configs": [{"targets": [f"{node.host}:{STATS_PORT}" for node in nodes]}]}
        ],
    }
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "prometheus.yml").write_text(json.dumps(settings))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
        with subprocess.Popen(["prometheus", *flags, "--log.level=error"], cwd=folder) as process:
            try:
                yield query
            finally:
                process.kill()


def promtool(findings: Findings, what: str, *arguments: str, text: str = "") -> None:
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, check=False)
    findings.check(done.returncode == 0, f"promtool: {what}{done.stdout + done.stderr if done.returncode else ''}")


def check_dashboard(query: Query, findings: Findings) -> None:
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel.get("targets", ())]

    def without_data() -> list[str]:
        filled = (one.replace("$job", JOB).replace("$__rate_interval", "1m") for one in expressions)
        return [one for one in filled if not any(math.isfinite(float(row["value"][1])) for row in query(one))]

    with contextlib.suppress(AssertionError):  # the check below lists them
        wait_for(lambda: not without_data(), 60, poll_s=2)
    empty = without_data()
    findings.check(not empty, f"of the dashboard's {len(expressions)} queries, without data: {empty or 'none'}")


def main(argv: Sequence[str]) -> int:
    if not (shutil.which("prometheus") and shutil.which("promtool")):
        print("this needs Prometheus: .ci/servers prometheus")
        return SKIPPED
    findings = Findings()
    cases = str(Path(__file__).with_name("alert_cases.yml"))
    promtool(findings, "each alert is silent, and then fires", "test", "rules", cases)
    with running_stage(LAYOUT, replication="log") as stage, prometheus(stage.cluster.nodes) as query:
        first, victim = stage.cluster.nodes[0], stage.cluster.nodes[2]
        stage.cluster.wait_leading()
        fill(first)
        with traffic([first]):
            wait_for(lambda: len(query("dynomite_mp_node")) == len(stage.cluster.nodes), 60, "scrapes", poll_s=1)
            check_dashboard(query, findings)
        promtool(findings, "the metrics are well-formed", "check", "metrics", text=get(first, "/metrics")[1])

        def firing() -> set[tuple[str, str]]:
            rows = query('ALERTS{alertstate="firing"}')
            return {(row["metric"]["alertname"], row["metric"].get("instance", "")) for row in rows}

        findings.check(not firing(), f"alerts of the healthy cluster: {firing() or 'none'}")
        FAULTS["kill-node"](stage, victim, None)
        killed_s = time.monotonic()
        fired = wait_for(firing, 120, "an alert", poll_s=1)
        is_right = fired == {("DynomiteNodeDown", f"{victim.host}:{STATS_PORT}")}
        findings.check(is_right, f"{time.monotonic() - killed_s:.0f} s after the kill: {fired}")
        pending = {row["metric"]["alertname"] for row in query('ALERTS{alertstate="pending"}')}
        findings.check({"DynomitePeerUnreachable", "DynomiteReplicaMissing"} <= pending, f"pending: {sorted(pending)}")
    return findings.code
