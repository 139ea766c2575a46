"""Installs each wheel of `make wheels` as a user would: outside the checkout, and without a compiler.

The Python of each wheel must be on PATH as python3.N. Without --short, the project is also installed from a git URL.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.kit.nodes import REPO, Resp, wait_for
from tests.kit.one_node import SKIPPED, Findings, options

TOPIC = "deploy"
TITLE = "each wheel installs without a compiler and runs a cluster; so does a git URL with one"


def main(argv: Sequence[str]) -> int:
    short = options(argv, TITLE).short
    findings = Findings()
    wheels = sorted(REPO.glob("dist/*.whl"))
    if not wheels:
        print("dist/ has no wheel; run: make wheels")
        return SKIPPED
    for wheel in wheels:
        name = "python3." + re.findall(r"-cp3(\d+)-", wheel.name)[0]
        findings.check("manylinux_2_17" in wheel.name, f"{wheel.name}: {wheel.stat().st_size / 1e6:.1f} MB")
        python = shutil.which(name)
        findings.check(python, f"{name} is on PATH")
        if python:
            install_and_run(findings, python, ["--only-binary=:all:", f"{wheel}[store]"], has_compiler=False)
    if not short:
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=REPO, text=True).strip()
        install_and_run(findings, sys.executable, [f"dynomite-mp[store] @ git+file://{REPO}@{commit}"], True)
    return findings.code


def install_and_run(findings: Findings, python: str, what: Sequence[str], has_compiler: bool) -> None:
    with tempfile.TemporaryDirectory(prefix="dmp-wheel-") as name:
        place = Path(name)
        programs = place / "venv/bin"
        # With only the environment's programs on PATH, there is no compiler and no datastore but that of `store`.
        bare = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"} | {"PATH": str(programs)}

        def run(*words: str, path: str = str(programs)) -> str:
            return subprocess.check_output(words, cwd=place, env=bare | {"PATH": path}, text=True)

        subprocess.run([python, "-m", "venv", place / "venv"], check=True)
        began_s = time.monotonic()
        with_compiler = f"{programs}:{os.environ['PATH']}"
        run("pip", "install", "--quiet", *what, path=with_compiler if has_compiler else str(programs))
        versions = ", ".join(run("dynomite-mp", "version").splitlines()[:2])
        source = "a git URL" if has_compiler else "the wheel"
        findings.check(True, f"installed from {source} in {time.monotonic() - began_s:.0f} s: {versions}")
        subprocess.run([programs / "dynomite-mp", "init", "a", "b", "c"], cwd=place, capture_output=True, check=False)
        findings.check((place / "cluster/dynomite-mp.service").exists(), "init writes the packaged systemd unit")
        run("dynomite-mp", "cluster", "up", "--directory=local", "--racks=3")
        try:
            nodes = json.loads(run("dynomite-mp", "cluster", "status", "--directory=local", "--json"))["nodes"]
            hosts = [node["listen"].partition(":")[0] for node in nodes]
            with Resp(hosts[0], timeout_s=30) as writer, Resp(hosts[2], timeout_s=30) as reader:
                wait_for(lambda: writer.call("SET", "greeting", "hello") == b"OK", 60, "a write")
                wait_for(lambda: reader.call("GET", "greeting") == b"hello", 60, "the value at another node")
            findings.check(len(hosts) == 3, "three racks replicate a write")
        finally:
            run("dynomite-mp", "cluster", "down", "--directory=local", "--purge")
