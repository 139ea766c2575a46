"""Data directories of format 1 open whole. testdata/data-format-1.tar.gz has those of three racks, as the first release
left them: the third node had missed 200 SETs, pushes, increments and a DEL, which stand in the log of the first."""

import tarfile
from pathlib import Path

from tests.kit.cluster import contents, running_cluster
from tests.kit.nodes import PEER_PORT, Node

STORED = Path(__file__).parents[2] / "testdata" / "data-format-1.tar.gz"


def test_keys_and_missed_writes_of_the_first_release(tmp_path: Path) -> None:
    def prepare(nodes: list[Node]) -> None:
        with tarfile.open(STORED) as stored:
            for member in filter(tarfile.TarInfo.isfile, stored):
                (tmp_path / member.name).parent.mkdir(parents=True, exist_ok=True)
                (tmp_path / member.name).write_bytes(stored.extractfile(member).read())
        (hint_log,) = (tmp_path / "d1" / "hints").iterdir()
        hint_log.rename(hint_log.with_name(f"node.{nodes[2].host}%3A{PEER_PORT}"))
        for number, node in enumerate(nodes, 1):
            node.conf["data_dir"] = str(tmp_path / f"d{number}")

    # However old the log is by now, it brings what the third node is missing.
    layout = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
    settings = {"warm_up": "off", "hint_age_ms_max": 0, "datastore_persistence": "aof_everysec"}
    with running_cluster(layout, prepare=prepare, **settings) as cluster:
        cluster.wait_leading()  # the hints are delivered, and then the cluster switches to the log
        cluster.wait_equal()
        assert len(contents(cluster.nodes[2]).keys() - {b"e"}) == 305  # that one expires
        with cluster.nodes[2].store() as store:
            found = [store.call(*line.split()) for line in ("GET s99", "GET s299", "GET s0", "LLEN l", "GET c")]
        assert found == [b"v99", b"w299", None, 60, b"100"]
