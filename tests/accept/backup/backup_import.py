"""A Redis and a Redis Cluster take 5,000 writes a second while they are imported, and the importer is killed."""

import contextlib
import tempfile
from collections.abc import Sequence
from typing import NamedTuple

from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit.cluster import LAYOUTS, Layout, many, running_cluster
from tests.kit.one_node import Findings, options
from tests.kit.transfers import Command, Writer, at, redis_cluster, url_of

TOPIC = "backup"
TITLE = "an import under 5,000 writes a second survives a kill, from a Redis and from a Redis Cluster"
BACKLOG = ("--repl-backlog-size", "256mb")


class Size(NamedTuple):
    keys: int
    writes_per_s: int
    layout: Layout


FULL, SMALL = Size(100_000, 5000, LAYOUTS["3x2"]), Size(2000, 1000, {"dc1": {"r1": "oo"}})


def import_from(label: str, stores: list, size: Size, findings: Findings, **conf: str) -> None:
    count, rate, layout = size
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(kit.connect(store)) for store in stores]
        for link in links:  # a primary of a Redis Cluster takes the keys of its slots
            many(link, [words for number in range(count) for words in data_sets.commands_of(number)])
        cluster = stack.enter_context(running_cluster(layout, **conf))
        work_dir = stack.enter_context(tempfile.TemporaryDirectory())
        arguments = "import", url_of(stores[0]), "--verify", "--work-dir", work_dir, *at(cluster.nodes[0])
        with Writer([(store.host, store.port) for store in stores], rate, 1000) as writer:
            with Command(*arguments) as killed:
                killed.wait_for("following", lambda status: status["done"] > count // 2, 120)
            importer = stack.enter_context(Command(*arguments))
            importer.wait_for("following", lambda status: status["done"] > count and "lag_s" in status, 120)
            lag_s = importer.statuses[-1]["lag_s"]
        result = importer.stop()
        findings.check(
            writer.per_second > 0.98 * rate and not writer.errors,
            f"{label}: {writer.count:,} writes, {writer.per_second:,.0f} a second; lag {lag_s} s at the cut-over",
        )
        findings.check(
            result["ok"] and result["resumed"],
            f"{label}: --verify compared {result.get('compared')} keys: {result.get('error', 'no difference')}",
        )
        expected = {key: value for link in links for key, value in kit.content_of(link).items()}
        with cluster.nodes[-1].connect(60) as link:
            differing = kit.differences(expected, kit.content_of(link))
        findings.check(not differing, f"{label}: {len(expected):,} keys read by a client; these differ: {differing}")


def main(argv: Sequence[str]) -> int:
    findings = Findings()
    size = SMALL if options(argv, TITLE).short else FULL
    with kit.server(None, *BACKLOG) as store:
        import_from("Redis", [store], size, findings)
    with redis_cluster(3, *BACKLOG) as stores:
        import_from("Redis Cluster", stores, size, findings, hash_tag='"{}"')
    return findings.code
