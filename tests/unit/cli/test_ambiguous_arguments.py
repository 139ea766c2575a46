"""Command lines that would do something else than they say are refused before any node is asked."""

import pytest
from click.testing import CliRunner

from dynomite_mp.cli import commands


@pytest.mark.parametrize(
    "line",
    ["restore x --match a --match=b", "export x --database 1 --database 2", "backup create x -c other.yml",
     "recover --elect a --elect b"],
)  # fmt: skip
def test_an_option_with_one_value_cannot_be_repeated(tmp_path, line):
    result = CliRunner().invoke(commands, [*line.split(), "--conf", str(tmp_path / "missing.yml")])
    assert result.exit_code == 2 and "can be given only once" in result.output


def test_the_name_of_a_backup_is_not_taken_for_the_file_to_export(tmp_path):
    (tmp_path / "monday").mkdir()
    result = CliRunner().invoke(commands, ["export", str(tmp_path), "monday"])
    assert result.exit_code and "FILE is missing" in result.output
