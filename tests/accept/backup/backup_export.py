"""A cluster of each server is exported, and every server loads the file. DYNOMITE_MP_MORE_SERVERS adds servers."""

import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from dynomite_mp.datastore import managed
from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings
from tests.kit.transfers import at, succeeds, use_server

TOPIC = "backup"
TITLE = "an export loads in Redis 7.0 and Valkey 9 with equal values"
SHORT = "--keys 300"
DATABASES = (0, 7)


def main(argv: Sequence[str]) -> int:
    count, findings = data_sets.key_count(argv, TITLE, 20_000), Findings()
    for origin in kit.servers():
        with tempfile.TemporaryDirectory() as folder:
            with running_cluster({"dc1": {"r1": "oo"}}, prepare=partial(use_server, origin)) as cluster:
                with cluster.nodes[0].connect(60) as link:
                    data_sets.fill(link, 0, count)
                    kit.run(link, [("FUNCTION", "LOAD", kit.LIBRARY), ("SELECT", 7), *kit.usual_commands()])
                    expected = kit.content_of(link, DATABASES)
                succeeds("export", Path(folder) / "dump.rdb", *at(cluster.nodes[0]))
            for binary in kit.servers():
                with kit.server(binary, "--dir", folder) as store, kit.connect(store) as link:
                    wait_for(lambda link=link: isinstance(link.call("DBSIZE"), int), 60, "the file to be loaded")
                    differing = kit.differences(expected, kit.content_of(link, DATABASES))
                    findings.check(
                        not differing and link.call("FCALL", "answer", 0) == 42,
                        f"{managed.identify(origin).label} to {managed.identify(binary).label}: "
                        f"of {len(expected):,} keys, these differ: {differing}",
                    )
    return findings.code
