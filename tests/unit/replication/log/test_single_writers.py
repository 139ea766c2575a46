"""A key that only one datacenter writes ends as on a single server, in the simulator."""

from copy import deepcopy

import pytest

from tests.kit.operations import Transaction
from tests.sim.log import absent_writers, busy_writers
from tests.sim.log.datacenters import datacenters, replied, settled
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.sim.log.single_writers import SingleWriters, problems_of
from tests.unit.replication.log.test_catch_up import leader, write

CASES = {
    "a waiting key is not returned to its only writer": 36,
    "a copied value that waits for its supplier is incomplete": 123,
    "a key that was emptied and created again outlives its former deadline": 340,
    "a kept renewal still waits for the supplier": 416,
    "a kept renewal does not undo the writes of an unreachable datacenter": 738,
    "the receiver loses its log before it has that key": 1362,
}


@pytest.mark.parametrize("seed", CASES.values(), ids=CASES)
def test_a_key_survives_its_expiry_in_other_datacenters(seed):
    assert SingleWriters(seed).run() == []


def test_a_renewal_brings_no_key_back_that_has_expired_by_a_later_deadline():
    assert problems_of(401) == []


def test_an_older_value_does_not_replace_a_key_that_its_writer_has_emptied():
    assert problems_of(132) == []


@pytest.mark.parametrize("seed", [1, 13, 16, 26, 71, 238])
def test_the_values_of_other_datacenters_end_no_wait_for_an_unreachable_writer(seed):
    assert absent_writers.problems_of(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_keys_without_a_conflict_end_as_on_a_single_server(seed):
    assert problems_of(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 23, 27, 99, 1001, 1026])
def test_keys_that_are_written_throughout_end_as_on_a_server_with_their_writers_clock(seed):
    assert busy_writers.problems_of(seed) == []


REFILLS = {
    "list": ("RPUSH k a", "LPOP k", "RPUSH k b", "RPUSH k c"),
    "hash": ("HSET k a 1", "HDEL k a", "HSET k b 1", "HSET k c 1"),
    "set": ("SADD k a", "SREM k a", "SADD k b", "SADD k c"),
}


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("concurrent", ["", "earlier", "later"])
@pytest.mark.parametrize("kind", REFILLS)
def test_a_refill_that_arrives_after_the_former_deadline_leaves_all_datacenters_equal(kind, concurrent, count):
    world, creator, writer, *_ = datacenters(count)
    creation, *refill, other = REFILLS[kind]
    write(creator, creation, "PEXPIRE k 2000")
    world.run(0.3)
    heal = partition(world, [writer.member])
    write(creator, *[other] * (concurrent == "earlier"))
    replied(writer, Transaction(tuple(tuple(text.encode().split()) for text in refill)))
    value = deepcopy(stored(writer, "k"))
    write(creator, *[other] * (concurrent == "later"))
    world.run(2)
    heal()
    settled(world)
    assert value and stored(creator, "k") in ([value, None] if concurrent else [value])


def test_a_write_finds_no_whole_value_that_expires_during_its_transaction():
    world, writer, other = datacenters(2)
    write(writer, "SET k a PX 300")
    world.run(0.15)
    world.stall([writer.member], [other.member], 0.4)
    write(writer, "PEXPIRE k 4000")
    assert world.run(1, lambda: leader(other)._copy.missing.has_any)
    world.cut.add((writer.member, other.member))  # the value and the next write are then sent again together
    world.run(0.3)
    replied(writer, Transaction([(b"APPEND", b"k", b"b"), (b"PERSIST", b"k")]))
    serve = other.store.serve

    def serve_late(connection, payload, now_ms):
        return serve(connection, payload, now_ms + 4000 * (b"RESTORE" in payload))

    other.store.serve = serve_late
    world.cut.clear()
    settled(world)
    assert stored(other, "k") == b"ab"
