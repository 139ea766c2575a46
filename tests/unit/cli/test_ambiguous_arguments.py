"""Command lines that would do something else than they say are refused before any node is asked."""

import ssl

import click
import pytest
from click.testing import CliRunner

from dynomite_mp.backup.source import endpoint_of
from dynomite_mp.cli import commands
from dynomite_mp.cli.transfer_options import access_of
from dynomite_mp.errors import BackupError
from dynomite_mp.local_cluster.cluster import LocalCluster
from dynomite_mp.local_cluster.layout import Layout

NO_OPTIONS = dict.fromkeys(("conf", "user", "password_file", "token_file", "cacert", "cert", "key"))


@pytest.mark.parametrize(
    "line",
    ["restore x --match a --match=b", "export x --database 1 --database 2", "backup create x -c other.yml",
     "recover --elect a --elect b", "stop -c other.yml", "reload -c other.yml"],
)  # fmt: skip
def test_an_option_with_one_value_cannot_be_repeated(tmp_path, line):
    result = CliRunner().invoke(commands, [*line.split(), "--conf", str(tmp_path / "missing.yml")])
    assert result.exit_code == 2 and "can be given only once" in result.output


def test_the_name_of_a_backup_is_not_taken_for_the_file_to_export(tmp_path):
    (tmp_path / "monday").mkdir()
    result = CliRunner().invoke(commands, ["export", str(tmp_path), "monday"])
    assert result.exit_code and "FILE is missing" in result.output


@pytest.mark.parametrize("address", ["host:", "host:0", "[::1]:", "host:/", "host:8080/staging", "host/22223"])
def test_an_address_with_an_empty_port_or_a_path_is_refused(address):
    with pytest.raises(click.UsageError):
        access_of({**NO_OPTIONS, "nodes": [address]})
    with pytest.raises(BackupError):
        endpoint_of(f"redis://{address}", None, ssl.create_default_context)


@pytest.mark.parametrize("address", ["host", "[fd00::]", "http://localhost/", "http://localhost:22222/console"])
def test_a_node_can_be_named_without_a_port_or_by_its_console(address):
    assert access_of({**NO_OPTIONS, "nodes": [address]}).admins[0].address.port == 22222


@pytest.mark.parametrize("line", ["restore x --work-dir=", "stop --pid-file=", "topology apply --remove a --remove="])
def test_an_empty_value_is_refused(tmp_path, line):
    result = CliRunner().invoke(commands, [*line.split(), "--conf", str(tmp_path / "missing.yml")])
    assert result.exit_code == 2 and "is empty" in result.output


@pytest.mark.parametrize(("names", "why"), [([""], "is empty"), (["other", "."], "only once"), (["."], "is a link")])
def test_a_refused_purge_deletes_nothing(tmp_path, monkeypatch, names, why):
    made = LocalCluster.create(Layout.even(1, 2, 1), tmp_path)
    made.release()
    first, second = made.nodes
    second.directory.symlink_to(second.directory.rename(tmp_path / "elsewhere"))
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(commands, ["cluster", "down", "--purge", *(f"--directory={name}" for name in names)])
    assert why in result.output and first.conf_path.exists()


def test_a_removal_stops_if_its_nodes_change_during_the_question(tmp_path, monkeypatch):
    plans = ({"changes": True, "warnings": [], "nodes": [{"address": name, "action": "leaves"}]} for name in "ab")
    monkeypatch.setattr("dynomite_mp.cli.topology.request", lambda *_: next(plans))
    for name in ("contact_of", "cluster_name"):
        monkeypatch.setattr(f"dynomite_mp.cli.topology.{name}", str)
    result = CliRunner().invoke(commands, ["topology", "apply", "--remove", "dc2", "-c", str(tmp_path / "node.yml")])
    assert "other nodes would leave now" in result.output
