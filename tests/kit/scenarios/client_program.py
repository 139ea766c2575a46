"""Runs one program with redis-py against Redis and with our client against a cluster, and compares the output."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from difflib import unified_diff
from pathlib import Path

from tests.kit.load.bare_store import BareStore

SHOP = (Path(__file__).parents[1] / "programs_as_written" / "shop.py").read_text(encoding="utf-8")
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
