"""Which commands of the workbench's log reach the journal and a replay."""

import pytest

from dynomite_mp.disk.replayable import loadable, replayable
from dynomite_mp.protocol.redis.requests import request


@pytest.mark.parametrize(
    "line", ["HSETEX k PXAT 5 FIELDS 1 ex 1", "MSETEX 1 ex px NX PXAT 5", "SET ifeq ifeq IFEQ old", "RPUSH hsetex nx"]
)
def test_an_ordinary_write_is_journaled_as_a_command(line):
    assert replayable(request(*line.split())) == request(*line.split())


def test_the_journal_of_an_earlier_release_loses_only_the_command_that_stops_a_replay():
    valid = request("HSETEX", "px", "FIELDS", 1, "f", "v")
    assert loadable(request("HSETEX", "FIELDS", 1, "f", "v") + valid) == valid
