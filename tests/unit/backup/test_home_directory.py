"""A `~` that the shell has not expanded means the home directory."""

import click
import pytest

from dynomite_mp.backup.location import open_location
from dynomite_mp.cli.console import LocalDirectory
from dynomite_mp.errors import BackupError


def test_only_a_leading_tilde_is_expanded(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert open_location("~/bk").url == str(LocalDirectory()("~/bk")) == str(tmp_path / "bk")
    assert open_location("./~/bk").url.endswith("/~/bk")


def test_an_unknown_user_is_refused():
    with pytest.raises(BackupError, match="unknown user"):
        open_location("~no-such-user/bk")
    with pytest.raises(click.BadParameter, match="unknown user"):
        LocalDirectory()("~no-such-user/bk")
