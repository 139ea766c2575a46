"""Whether an error says that its request was executed: one answer for the data path, the logs of missed writes and the
queues of other datacenters."""

import pytest

from dynomite_mp.errors import NOT_YET, WIRE_ERRORS, WIRE_ERRORS_BY_CODE, Fate
from dynomite_mp.protocol.redis.refusals import fate


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (b"-LOADING Redis is loading the dataset in memory", NOT_YET | Fate.AWAY),
        (b"-READONLY You can't write against a read only replica.", NOT_YET | Fate.CLOSED),
        (b"-OOM command not allowed when used memory > 'maxmemory'.", NOT_YET),
        (b"-OOM command not allowed when used memory > 'maxmemory'. script: 2d, on @user_script:1.", Fate.OPEN),
        (b"-OOM command not allowed when used memory > 'maxmemory'. script: f, on @user_function:3.", Fate.OPEN),
        (b"-NOAUTH Authentication required.", NOT_YET),
        (b"-BUSY Redis is busy running a script.", NOT_YET),
        (b"-EXECABORT Transaction discarded because of: OOM command not allowed", NOT_YET),
        (b"-EXECABORT Transaction discarded because of: MISCONF less than 16 MiB are free", NOT_YET),
        (b"-EXECABORT Transaction discarded because of: ERR unknown command", Fate.ANSWERED),
        (b"-BUSYKEY Target key name already exists.", Fate.ANSWERED),
        (b"-WRONGTYPE Operation against a key holding the wrong kind of value", Fate.MISFIT),
        (b"-ERR value is not an integer or out of range", Fate.MISFIT),
        (b"-ERR no such key", Fate.ANSWERED),
        (b"-ERR Storage: something that only C nodes say", Fate.OPEN | Fate.AWAY),
        (b"-ERR", Fate.ANSWERED),
        (b"", Fate.ANSWERED),
    ],
)
def test_texts_of_datastores_and_c_nodes(reply: bytes, expected: Fate) -> None:
    assert fate(reply + b"\r\n" * bool(reply)) == expected


@pytest.mark.parametrize("row", [row for row in WIRE_ERRORS_BY_CODE if "{" not in row.text], ids=lambda row: row.name)
def test_every_error_of_a_node_is_known_by_its_text(row) -> None:
    found = fate(row.line)
    assert found == row.fate or (found == Fate.MISFIT and row.fate == Fate.ANSWERED)


@pytest.mark.parametrize("name", ["spill_failed", "no_auth", "overloaded", "draining", "shard_unreachable"])
def test_what_a_far_node_could_not_take_it_does_not_have(name: str) -> None:
    assert fate(WIRE_ERRORS[name].line) & Fate.OPEN


def test_a_node_that_will_never_serve_a_command_is_not_asked_for_ever() -> None:
    assert fate(WIRE_ERRORS["one_database"].line) == Fate.ANSWERED
