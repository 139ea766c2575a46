"""Commands that send orders to a node."""

from types import SimpleNamespace

import pytest

from dynomite_mp.cli.contact import Contact, UnknownPathError, ask


def test_an_unknown_path_points_to_the_release_of_the_node():
    admin = SimpleNamespace(address="old:22222", http=lambda *_: (404, b"unknown path\n"))
    with pytest.raises(UnknownPathError, match="old:22222 runs an earlier release"):
        ask(Contact(admin, None, {}), "GET", "/recover")
