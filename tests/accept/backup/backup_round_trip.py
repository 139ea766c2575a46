"""A cluster under load is backed up while a source node is killed, and restored into another topology and engine.

The same steps run with a quarter of the keys first, to show that the commands' memory does not grow with the keys.
"""

import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit.cluster import Cluster, running_cluster, target
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings
from tests.kit.transfers import Command, Writer, at, wait_sources

TOPIC = "backup"
TITLE = "1,000,000 keys go from 3 racks x 2 nodes, one of them killed, to 2 racks x 3 nodes and to RocksDB"
SHORT = "--keys 10000"
ALONE = True  # a backup skips a rack that lags, and the killed node must be a source
QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
ROCKSDB = {"datastore_engine": "rocksdb", "datastore_persistence": "aof_everysec"}
GROWTH_BYTES = 10 << 20
LOAD_PER_SECOND = 2000


def counters(rng, keys):
    return [("INCR", f"counter:{rng.randrange(keys)}"), ("SET", f"session:{rng.randrange(keys)}", rng.random())]


def back_up(cluster: Cluster, location: Path, name: str, findings: Findings, *, kills: bool) -> tuple[int, int]:
    """Return the number of keys, and the command's peak memory."""
    contact, victim = cluster.racks["dc1", "r1"]
    wait_sources(cluster.nodes)
    with (
        Writer([target(cluster.racks["dc1", "r3"][0])], LOAD_PER_SECOND, 500, counters) as writer,
        Command("backup", "create", location, "--name", name, *at(contact)) as command,
    ):
        if kills:
            wait_for(lambda: len(list(location.glob(f"{name}/*"))) == 2, 60, "both sources to be read")
            victim.destroy()
        result = command.result()
    assert result["ok"], result
    findings.check(
        ("dc1/r2/2147483648" in result["sources"]) == kills,
        f"backup of {result['keys']:,} keys from {result['sources']} in {result['seconds']} s, "
        f"{result['size_bytes'] >> 20} MiB, under {writer.per_second:,.0f} writes a second",
    )
    return result["keys"], command.peak_bytes


def restore(cluster: Cluster, location: Path, name: str, findings: Findings) -> int:
    """Return the command's peak memory."""
    arguments = "--replace", "--work-dir", location / ".work", *at(cluster.nodes[0])
    with Command("restore", location, name, *arguments) as command:
        result = command.result(900)
    findings.check(result["ok"], f"restore of {result.get('written', 0):,} keys in {result.get('seconds')} s")
    return command.peak_bytes


def check_memory(what: str, small: int, large: int, findings: Findings) -> None:
    findings.check(
        0 < large < small + GROWTH_BYTES,
        f"{what} uses {small >> 20} MiB for a quarter of the keys, and {large >> 20} MiB for all",
    )


def check_keys(cluster: Cluster, expected: list[bytes], total: int, findings: Findings) -> None:
    with cluster.nodes[-1].connect(60) as link:
        differing = data_sets.differing(link, expected)
    held = [data_sets.keys_in(nodes) for nodes in cluster.racks.values()]
    findings.check(
        not differing and set(held) == {total},
        f"{differing} of {len(expected):,} keys differ in type, value or expiry; the racks hold {held}",
    )


def main(argv: Sequence[str]) -> int:
    count, findings = data_sets.key_count(argv, TITLE, 1_000_000), Findings()
    with tempfile.TemporaryDirectory() as folder:
        location = Path(folder)
        with running_cluster({"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}, **QUORUM) as cluster:
            with kit.server() as store, kit.connect(store) as original, cluster.nodes[0].connect(60) as link:
                data_sets.fill(original, 0, count)
                expected = data_sets.digests(original, count)
                data_sets.copy(original, link, 0, count // 4)
                _, small = back_up(cluster, location, "small", findings, kills=False)
                data_sets.copy(original, link, count // 4, count)
            total, large = back_up(cluster, location, "large", findings, kills=True)
        check_memory("backup create", small, large, findings)
        with running_cluster({"dc1": {"r1": "ooo", "r2": "ooo"}}) as cluster:
            print("2 racks x 3 nodes:")
            small, large = (restore(cluster, location, name, findings) for name in ("small", "large"))
            check_memory("restore", small, large, findings)
            check_keys(cluster, expected, total, findings)
        with running_cluster({"dc1": {"r1": "o"}}, **ROCKSDB) as cluster:
            print("RocksDB:")
            restore(cluster, location, "large", findings)
            check_keys(cluster, expected, total, findings)
    return findings.code
