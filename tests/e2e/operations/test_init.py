"""Nodes that are started from the files of `dynomite-mp init` form a secured cluster."""

import os
import re
import shutil
import subprocess
from functools import partial

from click.testing import CliRunner

from dynomite_mp.cli import commands
from tests.kit.cluster import is_in_sync
from tests.kit.nodes import REPO, wait_for

WITH_OWN_CLUSTER = ("getting-started.md", "tutorial.md")


def follow_curl_examples(hosts, token):
    """Run the manual's examples with only the addresses changed. Those that change a node come last."""
    pages = (page for page in sorted((REPO / "docs").glob("*.md")) if page.name not in WITH_OWN_CLUSTER)
    examples = [line for page in pages for line in re.findall(r"(?m)^ *\$ (?:until )?(curl [^;\n]*)", page.read_text())]
    assert len(examples) >= 9
    for example in sorted(examples, key=lambda line: "standby" in line):
        command, count = re.subn(r"10\.0\.0\.([1-3])", lambda found: hosts[int(found[1]) - 1], example)
        assert count, f"{example} names no node of the cluster"
        words = ["sh", "-c", command.replace("curl ", "curl --fail --noproxy '*' ", 1)]
        run = partial(subprocess.run, words, env=os.environ | {"ADMIN_TOKEN": token}, capture_output=True)
        wait_for(lambda run=run: run().returncode == 0, 30, example, poll_s=0.3)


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
    if shutil.which("curl"):
        follow_curl_examples([node.host for node in made], (directory / "secrets/admin.token").read_text().strip())
