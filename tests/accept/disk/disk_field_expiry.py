"""A rack moves from Redis 7.4 or later to a disk engine and back. Hashes keep the expiries of their fields.

The other racks run the Redis 8 of `make tools`, or else the first redis-server on PATH.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import time
from collections.abc import Sequence

from dynomite_mp.datastore import managed
from tests.kit.cluster import many, running_cluster
from tests.kit.load.disk_store import Engines, chosen_engines
from tests.kit.nodes import Node
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.scenarios.disk_engines import ONE_EACH, change

TOPIC = "disk"
TITLE = "hashes with expiring fields move from Redis to the disk and back"
PATH = f"{sys.prefix}/redis-8/bin:{os.environ['PATH']}"
EXPIRES_MS = int(time.time() + 86400) * 1000


def kept(node: Node, count: int) -> int:
    with node.store() as store:
        asked = [(b"HPEXPIRETIME", b"hash:%d" % number, b"FIELDS", b"2", b"a", b"b") for number in range(count)]
        return sum(reply == [EXPIRES_MS + number, -1] for number, reply in enumerate(many(store, asked)))


def main(argv: Sequence[str]) -> int:
    (names, is_short), findings = chosen_engines(argv, TITLE), Findings()
    path = shutil.which("redis-server", path=PATH)
    if path is None or shutil.which("valkey-server") or managed.identify(path).version < (7, 4, 0):
        print("this needs redis-server 7.4 or later on PATH, and no valkey-server")
        return SKIPPED
    for count in (200,) if is_short else (200, 6000):
        with (
            contextlib.closing(Engines()) as engines,
            running_cluster(ONE_EACH, prepare=engines.giving(["valkey"]), environ={"PATH": PATH}) as cluster,
        ):
            with cluster.nodes[0].connect(30) as client:
                for number in range(count):
                    client.call("HSET", f"hash:{number}", "a", "x" * (number % 100), "b", number)
                    client.call("HPEXPIREAT", f"hash:{number}", EXPIRES_MS + number, "FIELDS", 1, "a")
            cluster.wait_equal()
            for node, name in (*((node, names[0]) for node in cluster.nodes), (cluster.nodes[0], "valkey")):
                change(node, engines, name)
                found = kept(node, count)
                findings.check(found == count, f"rack {node.conf['rack']} on {name}: {found} of {count} hashes")
    return findings.code
