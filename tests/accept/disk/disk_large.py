"""A list of more than 512 MiB is served after it has left memory, and stops growing at the limit of 1 GiB.

It needs about 8 GiB of memory. With --short the list stays at 520 MiB.
"""

from __future__ import annotations

import os
import re
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.kit.load.disk_store import DiskStore, chosen_engines, running_store
from tests.kit.nodes import Resp
from tests.kit.one_node import Findings

TOPIC = "disk"
TITLE = "a list of more than 512 MiB is served, and a larger one than 1 GiB does not grow"
SHORT = "--short --engines lmdb"
ELEMENT = os.urandom(1 << 20)
AT_ONCE = 20


def call(store: DiskStore, *words: str | bytes | int) -> object:
    with Resp(store.socket_path, timeout_s=300) as client:
        return client.call(*words)


def run(store: DiskStore, most_mib: int) -> tuple[bool, str]:
    length, reply = 0, None
    while length < most_mib and isinstance(reply := call(store, "RPUSH", "list", *[ELEMENT] * AT_ONCE), int):
        length = reply
    is_limited = most_mib < 1024 or ("larger than 1024 MiB" in str(reply) and 900 < length < 1200)
    call(store, "SWAPDB", 14, 15)  # takes every key out of the workbench
    began_s = time.monotonic()
    is_served = call(store, "LLEN", "list") == length
    took_s = time.monotonic() - began_s
    store.checkpoint()
    peak_kib = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{store.child.pid}/status").read_text())[0]
    store.crash()
    is_served &= call(store, "EVAL", "return redis.call('lpop', 'list')", 0) == ELEMENT
    is_served &= call(store.crash(), "LLEN", "list") == length - 1
    is_served &= "exceeds maximum" in str(call(store, "SETRANGE", "text", 1 << 29, "x"))
    line = f"{length} MiB, loaded in {took_s:.1f} s, the store's peak memory {int(peak_kib) >> 10} MiB"
    return is_limited and is_served and "Traceback" not in store.log(), line


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    for engine in engines:
        with tempfile.TemporaryDirectory() as folder, running_store(engine, Path(folder)) as store:
            is_good, line = run(store, 520 if is_short else 1500)
            findings.check(is_good, f"{engine}: {line}")
    return findings.code
