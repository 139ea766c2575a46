"""Fixtures of the replication log's simulator tests."""

import pytest

from dynomite_mp.datastore.redis import store
from dynomite_mp.replication.log import batches


@pytest.fixture
def portable_values(monkeypatch):
    """The simulator's DUMP is no RDB, so without this no value could travel as ordinary commands."""
    monkeypatch.setattr(store, "plain_value", lambda dump, **_: dump)


@pytest.fixture
def entries_without_results(monkeypatch):
    """As from release 0.3.0. A receiver skips a RENAME that conflicts, and asks for its result."""

    def no_notes(*_):
        yield from ()
        return []

    monkeypatch.setattr(batches, "result_notes", no_notes)


@pytest.fixture(params=["with results", "without results"])
def both_kinds_of_entries(request):
    if request.param == "without results":
        request.getfixturevalue("entries_without_results")
