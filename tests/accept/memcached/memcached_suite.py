"""memcached's own tests: of those that a bare memcached passes, a node in front of one passes all but the files listed.

MEMCACHED_SOURCE names the source tree of the installed memcached; perl runs the files of t/ that are content with a
server as it comes, each at a new one. docs/memcached.md has the list.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.accept.memcached.memcached_faults import cluster_with_stores
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings

TOPIC = "memcached"
TITLE = "a node passes what a bare memcached passes of its own tests"
LISTED = Path(__file__).resolve().parents[3] / "docs" / "memcached.md"
AS_IT_COMES = re.compile(r"new_memcached(\(\))?;")
OTHER_SUBJECTS = re.compile(r"00-startup|binary(-sasl|-extstore)?\.t|ssl|shutdown|malicious|maxconns|item_size_max")
FILE_S = 60


def passed(folder: Path, name: str, host: str, port: int) -> dict[int, str]:
    """Titles by number."""
    environ = {**os.environ, "T_MEMD_USE_DAEMON": f"{host}:{port}"}
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        with contextlib.suppress(subprocess.TimeoutExpired):  # what it has not reached has not passed
            subprocess.run(["perl", name], cwd=folder, env=environ, stdout=log, stderr=log, timeout=FILE_S, check=False)
        log.seek(0)
        return {int(number): title for number, title in re.findall(r"(?m)^ok (\d+)(.*)", log.read())}


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_suite", description=TITLE)
    parser.add_argument("--short", action="store_true", help="the first file")
    parser.add_argument("--only", nargs="+", metavar="FILE")
    options, findings, source = parser.parse_args(argv), Findings(), Path(os.environ.get("MEMCACHED_SOURCE", ""))
    if not ((source / "t" / "lib").exists() and shutil.which("perl")):
        findings.check(False, "this needs perl, and the source of memcached where MEMCACHED_SOURCE says")
        return findings.code
    files = [path for path in sorted(source.glob("t/*.t")) if AS_IT_COMES.search(path.read_text(errors="replace"))]
    names = options.only or [path.name for path in files if not OTHER_SUBJECTS.match(path.name)]
    listed, total, failures = re.findall(r"`t/([\w-]+\.t)`", LISTED.read_text(encoding="utf-8")), 0, 0
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        shutil.copytree(source / "t", copy / "t")
        (copy / "memcached-debug").symlink_to(str(shutil.which("memcached")))  # it is asked what it can do
        for name in names[:1] if options.short else names:
            with BareMemcached() as bare:
                wanted = passed(copy, f"t/{name}", bare.host, bare.port)
            with cluster_with_stores({"dc1": {"r1": "o"}}) as (cluster, _):
                failed = sorted(wanted.keys() - passed(copy, f"t/{name}", cluster.nodes[0].host, CLIENT_PORT))
            total, failures = total + len(wanted), failures + len(failed)
            lines = "".join(f"\n    {number}{wanted[number][:100]}" for number in failed[:8])
            findings.check(not failed or name in listed, f"{name}: {len(wanted) - len(failed)} of {len(wanted)}{lines}")
    findings.check(total > 0, f"{total - failures} of {total} in all")
    return findings.code
