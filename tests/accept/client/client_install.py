"""The client's own package, without a compiler, against real nodes; and what mypy makes of a user's code."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from dynomite_mp.client.hashing import murmur
from dynomite_mp.membership.token import hash_key
from tests.kit.cluster import counters_of, running_cluster
from tests.kit.one_node import Findings, options

TOPIC = "client"
TITLE = "dynomite-mp-client installs without a compiler, and its calls have redis-py's types"
ROOT = Path(__file__).parents[3]
USE = """
import sys
from dynomite_mp.client import DynoRedis
client = DynoRedis(sys.argv[1])
assert all(client.set(f"k{number}", number) for number in range(1000)) and "dynomite_mp.membership" not in sys.modules
"""
CALLS = (
    'get("k")', 'set("k", 1, ex=5)', 'mget(["a", "b"])', 'incr("k")', 'hgetall("k")', 'zrange("k", 0, 1)',
    "scan_iter()", 'delete("a", "b")', "pipeline()", "pipeline(transaction=True).execute()", 'lock("k")', "pubsub()",
    "ping()", 'register_script("return 1")', 'blpop(["k"], 1)', 'xadd("k", {"a": 1})', 'eval("x", 0)', 'smembers("k")',
)  # fmt: skip
IMPORTS = {"redis": "dynomite_mp.client", "redis.asyncio": "dynomite_mp.client.asyncio"}


def revealed(folder: Path, module: str, name: str) -> list[str]:
    lines = [f"from {module} import {name}", f'client: {name} = {name}.from_url("redis://h")']
    (folder / "user.py").write_text(
        "\n".join([*lines, *(f"_{n} = reveal_type(client.{c})" for n, c in enumerate(CALLS))])
    )
    words = [sys.executable, "-m", "mypy", "--strict", "--python-executable", folder / "bin" / "python", "user.py"]
    said = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False).stdout
    return re.findall(r"user.py:\d+: (.*)", said)


def main(argv: Sequence[str]) -> int:
    findings, keys = Findings(), 20_000 if options(argv, TITLE).short else 1_000_000
    unlike = sum(murmur(key) != hash_key("murmur", key) for key in (b"key:%d" % number for number in range(keys)))
    findings.check(not unlike, f"Python's murmur and the node's differ for {unlike} of {keys} keys")
    plain = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | {"CC": "false"}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for part in ("dynomite_mp", "packaging"):  # a build leaves files where it is made
            shutil.copytree(ROOT / part, folder / "source" / part, ignore=shutil.ignore_patterns("__pycache__"))
        python = folder / "bin" / "python"
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        subprocess.run(
            [python, "-m", "pip", "install", "-q", folder / "source/packaging/client"], check=True, env=plain
        )
        listed = subprocess.check_output([python, "-m", "pip", "list", "--format=freeze"], text=True, env=plain)
        packages = set(re.findall(r"(?m)^[\w-]+", listed)) - {"pip", "setuptools", "async-timeout"}
        findings.check(packages == {"dynomite-mp-client", "redis"}, f"it installs {sorted(packages)}")
        with running_cluster({"dc1": {"r1": "oo"}}) as cluster:
            subprocess.run([python, "-c", USE, cluster.nodes[0].host], check=True, cwd=folder, env=plain)
            forwarded = sum(counters_of(node)["forwarded_requests"] for node in cluster.nodes)
        findings.check(not forwarded, f"by Python's own hash {forwarded} of 1000 requests are forwarded")
        os.environ.pop("PYTHONPATH", None)
        for theirs, ours in IMPORTS.items():
            wanted, found = revealed(folder, theirs, "Redis"), revealed(folder, ours, "DynoRedis")
            differ = [f"{one} / {other}" for one, other in zip(wanted, found, strict=False) if one != other]
            is_same = wanted == found and len(found) >= len(CALLS)
            findings.check(is_same, "\n".join([f"{ours}: {len(found)} lines of mypy, {len(differ)} differ", *differ]))
    return findings.code
