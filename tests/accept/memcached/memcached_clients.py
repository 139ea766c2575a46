"""Clients of memcached as their users run them, at one node and at three racks of two; and memcaslap, which verifies.

They come from PyPI and npm, into .venv/memcached-clients; memcaslap is of Debian's libmemcached-tools.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.accept.compatibility.programs import LAYOUTS
from tests.kit.cluster import running_cluster
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings
from tests.kit.scenarios.memcached_commands import add_replication_option

TOPIC = "memcached"
TITLE = "pymemcache, pylibmc, aiomcache, Django, Flask-Caching, npm's memcached, memjs and memcaslap work"
FOLDER = Path(__file__).parents[3] / ".venv" / "memcached-clients"
WRITTEN = Path(__file__).parents[2] / "kit" / "programs_as_written"
IN_PYTHON = ("pymemcache", "pylibmc", "aiomcache", "django", "flask_caching")
PROGRAM_S = 300


def install() -> None:
    if not (FOLDER / "node_modules" / "memjs").exists():
        subprocess.run([sys.executable, "-m", "venv", FOLDER], check=True)
        subprocess.run([FOLDER / "bin" / "python", "-m", "pip", "install", "--quiet", *IN_PYTHON], check=True)
        subprocess.run(["npm", "install", "--silent", "--prefix", FOLDER, "memcached", "memjs"], check=True)


def run(name: str, host: str, rounds: int) -> tuple[bool, str]:
    program = [FOLDER / "bin" / "python", WRITTEN / "with_memcached_clients.py"]
    command = [*(program if name.startswith(IN_PYTHON) else ["node", WRITTEN / "with_memcached_npm.js"]), name, host]
    done = subprocess.run(
        [*command, str(CLIENT_PORT), str(rounds)], env={**os.environ, "NODE_PATH": str(FOLDER / "node_modules")},
        capture_output=True, text=True, timeout=PROGRAM_S, check=False,
    )  # fmt: skip
    return done.returncode == 0, f"{rounds} rounds" if done.returncode == 0 else done.stderr[-1500:]


def slap(host: str, seconds: int, protocol: str) -> tuple[bool, str]:
    if not shutil.which("memcaslap"):
        return False, "not run, as there is no memcaslap"
    options = f"-s {host}:{CLIENT_PORT} -T 1 -c 16 -w 1k -X 100 -v 1.0 -t {seconds}s {protocol}"
    said = subprocess.run(["memcaslap", *options.split()], capture_output=True, text=True, check=True).stdout
    told = {name: int(count) for name, count in re.findall(r"(?m)^(cmd_[gs]et|get_misses|verify_\w+): (\d+)", said)}
    return told["cmd_get"] > 0 and not (told["get_misses"] or told["verify_misses"] or told["verify_failed"]), str(told)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_clients", description=TITLE)
    parser.add_argument("--short", action="store_true", help="10 rounds, and 1 s of memcaslap")
    add_replication_option(parser)
    options, findings = parser.parse_args(argv), Findings()
    install()
    for size, replication in [("1", options.replication[0]), *(("3x2", one) for one in options.replication)]:
        layout, conf = f"{replication}, {size}", {"replication": replication, "memcached_memory_bytes": 512 << 20}
        with running_cluster(LAYOUTS[size], data_store="memcache", **conf) as cluster:
            host = cluster.nodes[-1].host
            for name in (*IN_PYTHON, "pylibmc_binary", "npm", "memjs"):
                is_good, line = run(name, host, 10 if options.short else 1000)
                findings.check(is_good, f"{layout}, {name}: {line}")
            for protocol in ("", "--binary"):
                is_good, line = slap(host, 1 if options.short else 60, protocol)
                findings.check(is_good, f"{layout}, memcaslap {protocol}: {line}")
            findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
    return findings.code
