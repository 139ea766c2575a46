"""Fixtures of the replication log's simulator tests."""

import pytest

from dynomite_mp.datastore.redis import store


@pytest.fixture
def portable_values(monkeypatch):
    """The simulator's DUMP is no RDB, so without this no value could travel as ordinary commands."""
    monkeypatch.setattr(store, "plain_value", lambda dump, **_: dump)
