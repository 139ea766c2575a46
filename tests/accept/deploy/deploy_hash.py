"""Installs and upgrades the chart in a real API server, and reads the configuration that a pod would get."""

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import yaml

from tests.accept.deploy.containers import CLONE_NEWNET, GATEWAY, output
from tests.accept.deploy.control_plane import ControlPlane, program, running_control_plane
from tests.accept.deploy.release import CHART
from tests.kit.nodes import REPO
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.releases import LAST

TOPIC = "deploy"
TITLE = "a new release has the hash of Redis Cluster, an upgrade keeps the hash, and maxmemory fits the pod"
SHORT = ""
MEMORY_LIMITS = (
    ("", [], None),
    ("1.5Gi", [], 1 << 30),
    ("2G", [], 1_500_000_000 - (128 << 20)),
    ("200Mi", ["resources.requests.memory=200Mi"], 50 << 20),
    ("1Gi", ["settings.datastore_maxmemory_bytes=100mb"], "100mb"),
    ("1Gi", ["settings.datastore_engine=lmdb"], None),
    ("1Gi", ["settings.data_store=memcache", "auth.enabled=false"], None),
)


def apply(plane: ControlPlane, name: str, chart: Path, *options: str) -> None:
    done = plane.command("helm", "upgrade", "--install", "--no-hooks", name, chart, *options)
    assert done.returncode == 0, done.stdout


def settings_after(plane: ControlPlane, name: str, *values: str, how: str = "--reset-values") -> dict[str, object]:
    apply(plane, name, CHART, how, *(f"--set={one}" for one in values))
    maps, prefix = "/api/v1/namespaces/default/configmaps", f"{name}-dynomite-mp"
    told = {
        "RELEASE": plane.call("GET", f"{maps}/{prefix}")["data"]["release.json"],
        "INITIAL_LAYOUT": plane.call("GET", f"{maps}/{prefix}-initial")["data"]["layout.json"],
    }
    file = plane.directory / "node.yml"
    command = [sys.executable, "-m", "dynomite_mp", "kubernetes", "configure", f"--pod={prefix}-rack1-0", file]
    subprocess.run(command, env=os.environ | told, check=True)
    return dict(yaml.safe_load(file.read_text())["dyn_o_mite"])


def check(plane: ControlPlane, findings: Findings) -> None:
    folder, archive = CHART.relative_to(REPO), plane.directory / "chart.tar"
    output("git", "-C", REPO, "archive", f"--output={archive}", LAST, folder, "conf")  # it links to conf/
    output("tar", "-C", plane.directory, "-xf", archive)
    for name, how in (("reused", "--reuse-values"), ("reset", "--reset-values")):
        apply(plane, name, plane.directory / folder)
        findings.check("hash" not in settings_after(plane, name, how=how), f"version 0.3 keeps murmur with {how}")
    found = settings_after(plane, "reused", "sentinel.enabled=true", how="--reuse-values")
    findings.check("sentinel_listen" in found and "hash" not in found, "it can then open the Sentinel port")
    findings.check(settings_after(plane, "new")["hash"] == "redis_slot", "a new release has redis_slot")
    found = settings_after(plane, "new", "initialHash=md5", "settings.cluster_mode=slots", "sentinel.enabled=true")
    shown = found["hash"], found["cluster_mode"], found["sentinel_listen"]
    findings.check(shown == ("redis_slot", "slots", "0.0.0.0:26379"), f"after an upgrade it has {shown}")
    for number, (limit, values, expected) in enumerate(MEMORY_LIMITS):
        found = settings_after(plane, f"pod{number}", *[f"resources.limits.memory={limit}"] * bool(limit), *values)
        maxmemory = found.get("datastore_maxmemory_bytes")
        findings.check(str(maxmemory) == str(expected), f"the limit {limit!r} with {values} sets maxmemory {maxmemory}")


def main(_argv: Sequence[str]) -> int:
    if os.geteuid() or not (shutil.which("ip") and program("kube-apiserver")):
        print("this needs root, ip, and Kubernetes or micromamba")
        return SKIPPED
    findings, libc = Findings(), ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as before, tempfile.TemporaryDirectory() as folder:
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        try:
            output("ip", "-batch", "-", text=f"link set lo up\naddress add {GATEWAY}/24 dev lo\n")
            with running_control_plane(Path(folder)) as plane:
                check(plane, findings)
        finally:
            libc.setns(before.fileno(), CLONE_NEWNET)
    return findings.code
