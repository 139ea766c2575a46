"""What a copy does with the writes that name no key."""

from types import SimpleNamespace

import msgpack
import pytest

from dynomite_mp.datastore.interface import ALL_KEYS
from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.entries import MODIFY, Entry
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.moves.transfer import Interrupted, Transfer

MOVING = 3


def copied(database, command):
    transfer = Transfer("dc1/s", "s", (), lambda key: key == anchor(MOVING), 1, is_limited=False)
    write = MODIFY, database, (), request(*command.encode().split()) if command else b"", b"", 0
    entry = transfer._own_part(None, Entry(1, 2, 0, [(0, 0, 0, None, [write], 0)]))
    return [(one[1], one[3]) for one in entry.operations[0][4]] if entry else []


@pytest.mark.parametrize("command", ["FLUSHDB ASYNC", "flushdb", "FlushDb sync"])
def test_a_flush_is_copied_only_if_its_database_moves(command):
    assert copied(MOVING, command) == [(MOVING, FLUSH)]
    assert copied(1, command) == []


def test_a_swap_of_databases_that_stay_is_skipped():
    assert copied(0, "swapdb 1 2") == []


@pytest.mark.parametrize(
    ("database", "command"), [(0, "flushdb"), (1, "flushall"), (1, "swapdb 0 1"), (1, f"swapdb 1 {MOVING}"), (1, "")]
)
def test_a_write_that_may_change_any_copied_key_interrupts_the_copy(database, command):
    with pytest.raises(Interrupted):
        copied(database, command)


def test_a_flush_that_the_datastore_refuses_interrupts_the_copy():
    def apply(*_arguments):
        yield from ()
        return SimpleNamespace(dirty={ALL_KEYS: 2}, refusal="NOPERM")

    transfer = Transfer("dc1/s", "s", (), lambda key: True, 1, is_limited=False)
    entry = Entry(1, 2, 0, [(0, 0, 0, None, [(MODIFY, MOVING, (), FLUSH, b"", 0)], 0)])
    pulled = SimpleNamespace(is_void=False, position=(1, 2), connection=1, log_id=1, entries=[msgpack.packb(entry)])
    with pytest.raises(Interrupted, match="NOPERM"):
        list(transfer.take(SimpleNamespace(apply=apply), b"", None, pulled))
