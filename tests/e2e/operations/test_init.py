"""Nodes that are started from the files of `dynomite-mp init` form a secured cluster."""

from functools import partial

from click.testing import CliRunner

from dynomite_mp.cli import commands
from tests.kit.cluster import is_in_sync
from tests.kit.nodes import wait_for


def test_the_written_files_form_a_cluster(nodes, tmp_path):
    made, directory = [nodes.make() for _ in range(3)], tmp_path / "cluster"
    places = ["--directory", str(directory), "--secrets-dir", str(directory / "secrets")]
    assert CliRunner().invoke(commands, ["init", *places, *(node.host for node in made)]).exit_code == 0
    for node in made:  # three nodes on one machine need directories of their own
        node.environ |= {f"DYNOMITE_MP_{key.upper()}": node.conf[key] for key in ("data_dir", "runtime_dir")}
        node.spawn("start", "--conf", str(directory / f"{node.host}.yml"))
    for node in made:
        node.wait_ready(60)
    for node in made:
        wait_for(partial(is_in_sync, node), 60, f"{node} to see a leader and two followers")
        assert len(node.status()["replicas"]) == 3
    assert "NOAUTH" in str(made[0].call("GET", "greeting"))
    password = (directory / "secrets/password").read_text().strip()
    with made[0].connect(30) as writer, made[2].connect(30) as reader:
        assert writer.call("AUTH", password) == reader.call("AUTH", password) == b"OK"
        wait_for(lambda: writer.call("SET", "greeting", "hello") == b"OK", 30, "a write")
        wait_for(lambda: reader.call("GET", "greeting") == b"hello", 30, "the value at another node")
