"""The names of racks and datacenters stay text wherever they are written."""

import json

import psutil
import pytest

from tests.kit.admin_port import document, get
from tests.kit.nodes import PEER_PORT, wait_for
from tests.kit.transfers import at, succeeds

RACK = "rack-{a}%s\"b\"'c'\\#é/x@y"
DATACENTER = "{title}/../d?c"


@pytest.mark.parametrize("engine", ["valkey", "lmdb"])
def test_a_cluster_with_unusual_names_works(nodes, tmp_path, engine):
    places = (DATACENTER, RACK), ("dc2", "}{")
    made = [
        nodes.make(datacenter=json.dumps(dc), rack=json.dumps(rack), datastore_engine=engine) for dc, rack in places
    ]
    seeds = [json.dumps(f"{one.host}:{PEER_PORT}:{rack}:{dc}:0") for one, (dc, rack) in zip(made, places, strict=True)]
    for node in made:
        node.conf |= {"dyn_seeds": seeds, "tokens": 0}
        node.start(wait=False)
    for node in made:
        node.wait_ready(60)
    first, second = made
    wait_for(lambda: first.call("SET", "key", 1) == b"OK", 30, "a write")
    wait_for(lambda: second.call("GET", "key") == b"1", 30, "the other datacenter")
    assert f"{DATACENTER}/rack-{{a}}%s" in " ".join(psutil.Process(first.pid_of("datastore")).cmdline())
    assert RACK in {row["rack"] for row in document(second, "/health/cluster")["nodes"]}
    assert 'rack-{a}%s\\"b\\"' in get(first, "/metrics")[1]
    assert succeeds("backup", "create", tmp_path / "backups", *at(first))["keys"] == 1
    for name in ("dc2", DATACENTER):
        moved = first.command("home", "move", "streams", name, "--conf", str(first.conf_path), timeout_s=60)
        assert moved.returncode == 0, moved.stderr
