"""An application whose import is replaced prints against twelve nodes what it prints against one Redis."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from difflib import unified_diff
from pathlib import Path

from tests.accept import programs
from tests.accept.cluster_parts import running_cluster
from tests.accept.one_node import Findings, options
from tests.e2e.harness import CLIENT_PORT
from tests.load.bare_store import BareStore
from tests.load.either_client import KINDS

TOPIC = "client"
TITLE = "1: a shop, Celery and Django's cache work through DynoRedis"
SHOP = (Path(__file__).parent / "programs_as_written" / "shop.py").read_text(encoding="utf-8")
IMPORTS = {
    "asyncio": ("from redis.asyncio import Redis", "from dynomite_mp.client.asyncio import DynoRedis as Redis"),
    "sync": ("from redis import Redis", "from dynomite_mp.client import DynoRedis as Redis"),
}


def printed(kind: str, url: str, is_replaced: bool) -> list[str]:
    """The sync shop is the same text without its awaits."""
    text = SHOP.replace(IMPORTS["asyncio"][0], IMPORTS[kind][is_replaced])
    if kind == "sync":
        text = re.sub(r"\b(await|async) ", "", text).replace("asyncio.run(main())", "main()")
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", text], env={**os.environ, "REDIS_URL": url}, capture_output=True,
        text=True, timeout=100, check=False,
    )  # fmt: skip
    return (done.stdout + done.stderr).splitlines()


def differences(kind: str, bare: BareStore, url: str) -> list[str]:
    wanted = printed(kind, f"redis://{bare.host}:{bare.port}", False)
    assert wanted[-1] == "cleared [true, 0]", wanted[-5:]
    return [line[:200] for line in unified_diff(wanted, printed(kind, url, True), n=0)]


def main(argv: Sequence[str]) -> int:
    findings, jobs = Findings(), 200 if options(argv, TITLE).short else 2000
    programs.install()
    with BareStore() as bare, running_cluster(programs.LAYOUTS["2x3x2"], hash_tag='"{}"') as cluster:
        for kind in KINDS:
            for database in (0, 1):
                found = differences(kind, bare, f"redis://{cluster.nodes[3].host}:{CLIENT_PORT}/{database}")
                findings.check(
                    not found, "\n".join([f"shop, {kind}, database {database}: {len(found)} differ", *found])
                )
        for name in programs.THROUGH_DYNO:
            with tempfile.TemporaryDirectory() as folder:
                is_good, line = programs.run(cluster, name, jobs, Path(folder), False)
            findings.check(is_good, f"{name}: {line}")
    return findings.code
