"""Command lines that would do something else than they say are refused before any node is asked."""

import ssl

import click
import pytest
from click.testing import CliRunner

from dynomite_mp.backup.source import endpoint_of
from dynomite_mp.cli import commands
from dynomite_mp.cli.transfer_options import access_of
from dynomite_mp.errors import BackupError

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
