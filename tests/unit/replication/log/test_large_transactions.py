"""A node that handles many commands sends no heartbeat, so it first tells the other nodes to wait."""

from unittest import mock

import msgpack
import pytest

from dynomite_mp.datastore.interface import BeforeMany, StoreOptions
from dynomite_mp.datastore.redis import writes
from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.requests import request
from tests.kit.operations import Transaction
from tests.sim.log.runs import FAULTS, send, settle, started
from tests.sim.log.scripts import leader_first


@pytest.mark.parametrize(("commands", "elections"), [(9000, 1), (10, 2)])
def test_a_leader_with_a_large_transaction_may_be_silent_for_longer(commands, elections):
    world, replies, served = started(), [], []
    leader, coordinator, _ = leader_first(world)
    serve = leader._serve

    def noted(shard, connection, exchange):
        served.append(b"bulk0" in exchange.payload)
        serve(shard, connection, exchange)

    leader._serve = noted
    transaction = Transaction(tuple((b"SET", b"bulk%d" % number, b"v") for number in range(commands)))
    send(coordinator, transaction, "DC_QUORUM", lambda _, reply: replies.append(reply))
    assert world.run(5, lambda: any(served), every_us=0)
    end = FAULTS["pause"](world, leader)
    world.run(1)
    end()
    assert world.run(5, lambda: replies)
    settle(world)
    assert (len(replies[0]), world.counts["log_elections"]) == (commands, elections)


@pytest.mark.parametrize(("calls", "size_bytes", "announced"), [(20_000, 1, [20_001]), (1, 1_000_000, [])])
def test_the_calls_of_a_script_are_announced_before_they_are_decoded(calls, size_bytes, announced):
    notes = (msgpack.packb([b"sadd", b"key", b"v" * size_bytes], use_bin_type=False) + msgpack.packb(1)) * calls
    transactions = RedisStore("shard", bool, StoreOptions())._transactions
    job = transactions.attempt([(0, request(b"EVAL", b"", 0))], None, 0, False)
    next(job)
    later = []
    try:
        later.append(job.send([b"+OK\r\n", b"+QUEUED\r\n", encode_reply([[notes, None]], 2), b"+OK\r\n"]))
    except StopIteration as end:
        assert len(end.value[0]) == 1
    assert [one.commands for one in later if type(one) is BeforeMany] == announced


def test_the_inquiries_about_a_slow_request_parse_it_only_once():
    world, replies = started(), []
    leader, coordinator, _ = leader_first(world)
    serve = leader._serve

    def slow(shard, connection, exchange):
        world.at(2_200_000 * (b"bulk" in exchange.payload), serve, shard, connection, exchange)

    leader._serve = slow
    with mock.patch.object(writes, "may_hang", wraps=writes.may_hang) as may_hang:
        send(coordinator, Transaction(((b"SET", b"bulk", b"v"),)), "DC_QUORUM", lambda _, reply: replies.append(reply))
        assert world.run(5, lambda: replies)
    assert may_hang.call_count == 1
