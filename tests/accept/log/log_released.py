"""Opens the data directories that earlier releases have left, with the default configuration.

    make accept TOPIC=log_released ARGS="--samples DIRECTORY"

Each RELEASE[-ENGINE]-data.tar.gz in the directory holds d1, d2 and d3: the data directories of racks r1 to r3 of dc1,
at 127.0.90.1 to 127.0.90.3. The third node was stopped early, so the others have hints for it.

The reference is what the earlier release serves from a copy of the same files. Every node must serve the same, and the
cluster must switch to the log by itself, with equal replicas. All of that must still hold after a restart.
"""

from __future__ import annotations

import argparse
import contextlib
import copy
import functools
import os
import tarfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.kit.cluster import LAYOUTS, Cluster, contents, is_in_sync, running_cluster
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.releases import LAST_WITH_FANOUT, RELEASES, earlier_cluster

TOPIC = "log"
TITLE = "data directories of earlier releases open whole, and the cluster switches to the log"
SUFFIX = "-data.tar.gz"
HOST = "127.0.90.{}"
DATABASES = 16
Keys = dict[tuple[int, bytes], tuple[Any, int]]


def unpack(sample: Path, nodes: list[Node]) -> None:
    """Give each node its directory. The addresses in the hints become those of these nodes."""

    def moved(text: str) -> str:
        for number, node in enumerate(nodes, 1):
            text = text.replace(HOST.format(number), node.host)
        return text

    with tarfile.open(sample) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            rack, *parts = Path(member.name).parts
            path = Path(str(nodes[int(rack[1:]) - 1].conf["data_dir"]), *map(moved, parts))
            data = archive.extractfile(member).read()
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(moved(data.decode()).encode() if parts == ["hints", "addresses"] else data)
    _, _, engine = sample.name.removesuffix(SUFFIX).partition("-")
    for node in nodes:
        node.conf.pop("datastore_persistence", None)
        node.conf |= {"datastore_engine": engine} if engine else {}


def served(node: Node) -> Keys:
    """Return the keys of all databases as a client of the node reads them."""
    client = copy.copy(node)
    client.store = functools.partial(node.connect, 30)
    return {(at, key): value for at in range(DATABASES) for key, value in contents(client, database=at).items()}


def compare(cluster: Cluster, reference: Keys, name: str, findings: Findings) -> None:
    """Read through every node as soon as all are NORMAL, and again when they run the log."""
    found = [served(node) for node in reversed(cluster.nodes)]
    with contextlib.suppress(AssertionError):
        wait_for(lambda: all(map(is_in_sync, cluster.nodes)), 60, "the log")
        cluster.wait_equal()
    findings.check(all(map(is_in_sync, cluster.nodes)), f"{name}: all nodes run the log")
    found += [served(node) for node in cluster.nodes]
    expired = {key for key, (_, at_ms) in reference.items() if 0 < at_ms < time.time() * 1000}
    wrong = {key for keys in found for key in {*keys, *reference} - expired if keys.get(key) != reference.get(key)}
    findings.check(
        reference and not wrong,
        f"{name}: {len(wrong)} of {len(reference)} keys are served otherwise {sorted(wrong)[:5]}",
    )
    problems = cluster.replica_problems()
    findings.check(not problems, f"{name}: {len(problems)} keys differ between the datastores {problems[:3]}")


def run(sample: Path, findings: Findings) -> None:
    prepare = functools.partial(unpack, sample)
    release = next((commit for commit in RELEASES if sample.name.startswith(commit)), LAST_WITH_FANOUT)
    with earlier_cluster(release, LAYOUTS["1x3"], prepare=prepare) as cluster:
        reference = served(cluster.nodes[0])
    with running_cluster(LAYOUTS["1x3"], prepare=prepare) as cluster:
        compare(cluster, reference, sample.name, findings)
        for node in cluster.nodes:
            node.stop()
        cluster.start()
        compare(cluster, reference, f"{sample.name}, restarted", findings)
        findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="log_released", description=TITLE)
    named = os.environ.get("DYNOMITE_MP_SAMPLES") or None
    parser.add_argument("--samples", type=Path, default=named, metavar="DIRECTORY", help=f"holds the *{SUFFIX} files")
    parser.add_argument("--short", action="store_true", help="only the first file")
    options, findings = parser.parse_args(list(argv)), Findings()
    if not options.samples:
        print("give --samples, or set DYNOMITE_MP_SAMPLES")
        return SKIPPED
    samples = sorted(options.samples.glob(f"*{SUFFIX}"))
    if not samples:
        parser.error(f"{options.samples} has no *{SUFFIX} file")
    for sample in samples[: 1 if options.short else None]:
        run(sample, findings)
    return findings.code
