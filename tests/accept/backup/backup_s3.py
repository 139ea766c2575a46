"""The round trip through SeaweedFS, a real S3 server, for Redis and for memcached. It needs `weed` on PATH."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest import mock

from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import Child
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import AddressBlock, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.transfers import Command, at, fails, s3_variables, succeeds, tool

TOPIC = "backup"
TITLE = "Redis and memcached clusters make the round trip through an S3 server"
SHORT = "--keys 1000"
SOURCE = {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}
TARGET = {"dc1": {"r1": "ooo", "r2": "ooo"}}
PORTS = {"master": 11331, "volume": 11332, "filer": 11333, "s3": 11334}  # each also uses the port 10,000 higher
S3_PORT = PORTS["s3"]
ITEMS = 1000


@contextlib.contextmanager
def s3_server(directory: Path) -> Iterator[None]:
    """Run a server with the bucket `backups`, and point this process's AWS_ variables at it."""
    with AddressBlock.acquire() as block:
        host = block.take()
        variables = s3_variables(f"http://{host}:{S3_PORT}")
        keys = {"accessKey": variables["AWS_ACCESS_KEY_ID"], "secretKey": variables["AWS_SECRET_ACCESS_KEY"]}
        user = {"name": "backup", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "users.json").write_text(json.dumps({"identities": [user]}))
        command = [
            "weed", "server", f"-dir={directory}", f"-ip={host}", f"-ip.bind={host}", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=256", "-volume.max=20", "-s3", "-s3.port.iceberg=0",
            f"-s3.config={directory / 'users.json'}", *(f"-{part}.port={port}" for part, port in PORTS.items()),
        ]  # fmt: skip
        server = Child(command, directory / "weed.log", end_signal=signal.SIGKILL)
        others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        try:
            with mock.patch.dict(os.environ, others | variables, clear=True):
                wait_for(lambda: make_bucket(host), 60, "the S3 server", poll_s=0.5)
                yield
        finally:
            server.stop()
            for part, port in PORTS.items():  # it leaves its unix sockets behind
                for name in (f"{part}-{port}", f"{part}-grpc-{port + 10_000}"):
                    Path(f"/tmp/seaweedfs-{name}.sock").unlink(missing_ok=True)


def make_bucket(host: str) -> bool:
    """A bucket of SeaweedFS is a directory of its filer."""
    request = urllib.request.Request(f"http://{host}:{PORTS['filer']}/buckets/backups/", method="POST")
    with contextlib.suppress(OSError):
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=5).close()
    with contextlib.suppress(OSError), socket.create_connection((host, S3_PORT), 1):
        return bool(tool("backup", "list", "s3://backups")["ok"])
    return False


def redis_round_trip(count: int, work_dir: Path, findings: Findings) -> None:
    location = "s3://backups/redis"
    with running_cluster(SOURCE, write_consistency="DC_QUORUM", read_consistency="DC_QUORUM") as cluster:
        contact, victim = cluster.racks["dc1", "r1"]
        with contact.connect(60) as link:
            succeeds("backup", "create", location, "--name", "empty", *at(contact))
            data_sets.fill(link, 0, count)
            kit.run(link, [("SET", f"large:{n}", random.randbytes(1 << 20)) for n in range(30)])  # several parts
            expected = data_sets.digests(link, count)
        with Command("backup", "create", location, "--part-mib", 5, "--rate", count // 5, *at(contact)) as command:
            command.wait_for("backing up", lambda status: status["done"])
            victim.destroy()
            result = command.result()
        findings.check(result["ok"] and result["keys"] == count + 30, f"backup with a killed node: {result}")
        taken = fails("backup", "create", location, "--name", "empty", *at(contact))
        findings.check("exists already" in taken, f"a name that is taken: {taken}")
    with mock.patch.dict(os.environ, AWS_SECRET_ACCESS_KEY="wrong"):
        refusal = fails("backup", "list", location)
    findings.check("403" in refusal, f"a wrong secret: {refusal[:150]}")
    findings.check(succeeds("backup", "prune", location, "--keep", 1)["deleted"] == ["empty"], "prune")
    findings.check(tool("backup", "verify", location, "--deep", "--work-dir", work_dir)["ok"], "verify --deep")
    with running_cluster(TARGET) as cluster, cluster.nodes[-1].connect(60) as link:
        result = succeeds("restore", location, "--verify", "--work-dir", work_dir, *at(cluster.nodes[0]))
        differing = data_sets.differing(link, expected)
        findings.check(not differing, f"Redis: {result['written']:,} keys restored, {differing} differ")


def items_of(host: str) -> list[bytes]:
    """Return the value and flags of each item, and its time to live to the nearest 1,000 s."""
    with Text(host) as client:
        replies = [client.call(b"mg item:%d v f t" % number) for number in range(ITEMS)]
    return [re.sub(rb" t(\d+)", lambda ttl: b" t%d" % round(int(ttl[1]), -3), reply) for reply in replies]


def memcached_round_trip(work_dir: Path, findings: Findings) -> None:
    location, quorum = "s3://backups/memcached", {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
    with running_cluster(SOURCE, data_store="memcache", **quorum) as cluster:
        contact, victim = cluster.racks["dc1", "r1"]
        with Text(contact.host) as client:
            for number in range(ITEMS):
                client.set(b"item:%d" % number, b"%d" % number * 20, number % 5, number % 3 * 50_000)
        expected = items_of(contact.host)
        with Command("backup", "create", location, "--rate", ITEMS // 5, *at(contact)) as command:
            command.wait_for("backing up", lambda status: status["done"])
            victim.destroy()
            result = command.result()
        findings.check(result["ok"] and result["keys"] == ITEMS, f"backup with a killed node: {result}")
    with running_cluster(TARGET, data_store="memcache", **quorum) as cluster:
        cluster.wait_leading()
        result = succeeds("restore", location, "--verify", "--work-dir", work_dir, *at(cluster.nodes[0]))
        differing = sum(one != other for one, other in zip(items_of(cluster.nodes[-1].host), expected, strict=True))
        findings.check(not differing, f"memcached: {result['written']:,} items restored, {differing} differ")


def main(argv: Sequence[str]) -> int:
    count, findings = data_sets.key_count(argv, TITLE, 50_000), Findings()
    if not (shutil.which("weed") and shutil.which("memcached")):
        print("this needs memcached, and `weed` of SeaweedFS, on PATH")
        return SKIPPED
    with tempfile.TemporaryDirectory() as folder, s3_server(Path(folder)):
        redis_round_trip(count, Path(folder) / "work", findings)
        memcached_round_trip(Path(folder) / "work", findings)
    return findings.code
