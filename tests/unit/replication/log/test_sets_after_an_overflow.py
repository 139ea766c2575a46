"""In the table of changed keys, an outbox's SET loses to the later writes of its own key, and to nothing else."""

import pytest

from dynomite_mp.protocol.log.entries import AT_ONE, EXPECT, MODIFY, OVERWRITE, RELOAD, SENT_VALUE, Entry
from dynomite_mp.protocol.log.messages import BLIND
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.replication.log.history import Merge
from dynomite_mp.replication.log.late_writes import MissedWrites
from dynomite_mp.replication.log.overwrites import Acknowledgement
from tests.sim.log.runs import Transaction, ask, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored

SET = OVERWRITE, 0, (b"k",), request(b"SET", b"k", b"1"), b"", 0
OTHER = OVERWRITE, 0, (b"o",), request(b"DEL", b"o"), b"", 0
EVICTION = None


def flush(name, database):
    return MODIFY, database, (), request(name), b"", 0


def overflow(log):
    while not log.index(log.last):
        pass
    log.make_room(log.last + 1, 0)


def test_a_copy_replaces_the_set_of_its_target_and_not_that_of_its_source():
    world = started()
    leader, follower, _ = leader_first(world)
    ask(leader, "SET", "k", "old", level="DC_QUORUM")
    deliver = delay_overwrites(follower)
    for key in "kt":
        ask(follower, "SET", key, "late")
    world.run(0.1)
    ask(leader, Transaction([(b"COPY", b"k", b"t", b"REPLACE")]))
    for _ in range(2):
        world.run(4)
        ask(leader, "INCR", "other")
    overflow(replica_of(leader).copy.log)
    deliver()
    world.run(4)
    assert (stored(leader, "k"), stored(leader, "t")) == (b"late", b"old")


def test_a_logged_command_that_changes_nothing_replaces_no_set():
    world = started()
    leader, follower, _ = leader_first(world)
    deliver = delay_overwrites(follower)
    ask(follower, "SET", "k", "late")
    world.run(0.1)
    ask(leader, "SREM", "k", "member")
    for _ in range(2):
        world.run(4)
        ask(leader, "INCR", "other")
    overflow(replica_of(leader).copy.log)
    deliver()
    world.run(4)
    assert stored(leader, "k") == b"late"


@pytest.mark.parametrize(
    ("command", "reply", "deadline", "is_write"),
    [
        (b"BITFIELD k GET u8 0", b"", -1, False),
        (b"BITFIELD k GET u8 0 SET u8 0 1", b"", -1, True),
        (b"SETRANGE k 0 ", b":1\r\n", -1, False),
        (b"SETRANGE k 0 x", b":1\r\n", -1, True),
        (b"PERSIST k", b"", -1, False),
        (b"PERSIST k", b"", 5000, True),
        (b"LTRIM k 0 1", b"", None, False),
        (b"LTRIM k 0 1", b"", -1, True),
        (b"ZADD k XX 1 a", b":0\r\n", None, False),
        (b"ZADD k XX 1 a", b":0\r\n", -1, True),
        (b"ZADD k 1 a", b":1\r\n", None, True),
    ],
)
def test_only_a_change_sets_the_timestamp(command, reply, deadline, is_write):
    table = replica_of(leader_first(started())[0]).copy.log.changes
    operation = 7, 1, 900, reply, [(MODIFY, 0, (b"k",), request(*command.split(b" ")), reply, 0)], AT_ONE
    present, absent = ({b"k": deadline}, []) if deadline else ({}, [b"k"])
    row = table.rows_of([Entry(1, 5, 0, [operation], [b"k"], present, absent)])[b"k"]
    assert (row.seq, row.timestamp) == (5, 900 if is_write else 0)


@pytest.mark.parametrize("is_one_page", [True, False])
@pytest.mark.parametrize(
    ("later", "loses"),
    [
        ([flush(b"FLUSHDB", 2)], False),
        ([flush(b"FLUSHDB", 0), flush(b"FLUSHDB", 2)], True),
        ([flush(b"FLUSHALL", 2)], True),
        ([(RELOAD, 2, (), b"", b"", 0)], True),
        ([(EXPECT, 0, (b"k",), request(b"PFCOUNT", b"k"), b"", 0)], False),
        ([(SENT_VALUE, 0, (b"k",), b"", b"", 0)], False),
        ([EVICTION], False),
        ([SET, EVICTION], True),
    ],
)
def test_only_a_write_of_the_key_counts(later, loses, is_one_page):
    copy = replica_of(leader_first(started())[0]).copy
    log, since = copy.log, copy.log.last
    for write in [*later, OTHER]:  # the last entry stays in the log
        operation = 7, log.last, 900, b"+OK\r\n", [write] if write else [], AT_ONE
        entry = Entry(log.term, log.last + 1, 0, [operation], absent=[] if write else [b"k"])
        log.append([entry], [pack(entry)])
        assert is_one_page or log.index(log.last)
    overflow(log)
    missed = MissedWrites(copy, 8, [Request(1, BLIND, 0, 0, [SET], since, 100)], (0, copy.log.last))
    assert bool(missed.outdated([SET], Acknowledgement(8, since, 100, 0), None)) == loses
    hand_over = Merge(copy, copy.scratch(), 1 << 20, 8, since, 100)
    assert hand_over.winning([SET], {b"k": 100}) == ([] if loses else [SET])


@pytest.mark.parametrize(("later", "is_saved"), [("EXPIRE k 100", True), ("INCR k", True), ("DEL k", False)])
def test_a_set_is_saved_unless_a_dropped_entry_has_replaced_its_value(later, is_saved):
    world = started()
    leader, follower, _ = leader_first(world)
    ask(leader, "SET", "k", 1, level="DC_QUORUM")
    deliver = delay_overwrites(follower)
    ask(follower, "SET", "k", 77)
    world.run(0.1)
    ask(leader, *later.split(), level="DC_QUORUM")
    for _ in range(2):
        world.run(4)
        ask(leader, "INCR", "other")
    overflow(replica_of(leader).copy.log)
    deliver()
    world.run(4)
    assert world.counts["set aside", request(b"SET", b"k", b"77")] == is_saved
