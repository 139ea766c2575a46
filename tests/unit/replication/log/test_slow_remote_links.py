"""Full syncs, catch-ups and large entries between datacenters, on a link that needs many seconds for them."""

from base64 import b64encode
from itertools import count
from random import Random

import pytest

from dynomite_mp.protocol.log.messages import Part
from dynomite_mp.replication.log.bulk import VALUES, Bulk
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import REMOTE_FAULTS, call, datacenters, replied, settled
from tests.sim.log.runs import FAULTS, send
from tests.sim.log.scripts import stored
from tests.sim.log.world import Link
from tests.unit.replication.log.test_catch_up import isolate, leader

RATE = 200_000
SIZES = {"small": (300, 8000), "large": (2, 1_200_000)}
TOTAL = 2_400_000


def fill(machine, keys, size):
    for number in range(keys):
        value = b64encode(machine.world.rng.randbytes(size))  # zlib brings it back to about that size
        assert replied(machine, (b"SET", b"k%d" % number, value)) == b"OK"


def has_all(machine, keys):
    return all(machine.store.keys.get(b"k%d" % number) for number in range(keys))


def slow_down(world):
    world.run(3)  # the windows of the fast link end
    world.link, world.remote_bytes = Link(bytes_per_s=RATE), 0


def assert_heard_until(world, machine, is_done, seconds):
    """Run while the machine hears the other datacenter, and while a frame would wait for about a second at most."""

    def check():
        assert leader(machine).exchange.shippers[0].status is not None
        assert max(world._free_us.values(), default=0) < world.now_us + 1.2e6
        return is_done()

    assert world.run(seconds, check)


@pytest.mark.parametrize(("keys", "size"), SIZES.values(), ids=SIZES)
def test_a_full_sync_sends_each_value_once_and_delays_no_heartbeat(keys, size):
    world, source, new = datacenters(limits=Limits(log_bytes=6000, recent_bytes=1500))
    fill(source, keys, size)
    settled(world)
    slow_down(world)
    FAULTS["new_machine"](world, new)()
    world.run(2)
    assert_heard_until(world, new, lambda: not leader(new).exchange.is_filling, 1.5 * TOTAL / RATE)
    assert has_all(new, keys) and world.remote_bytes < 1.2 * TOTAL
    settled(world)


@pytest.mark.parametrize("log_bytes", [6000, 1 << 30], ids=["catch-up", "backlog"])
@pytest.mark.parametrize(("keys", "size"), SIZES.values(), ids=SIZES)
def test_the_writes_of_an_outage_cross_a_slow_link_once(keys, size, log_bytes):
    world, source, other = datacenters(limits=Limits(log_bytes=log_bytes, recent_bytes=1500))
    heal = isolate(other)
    fill(source, keys, size)
    slow_down(world)
    heal()
    world.run(1)
    assert_heard_until(world, other, lambda: has_all(other, keys), 1.5 * TOTAL / RATE)
    assert world.remote_bytes < 1.2 * TOTAL
    settled(world)


def test_a_large_write_and_a_large_read_fail_over_although_they_take_longer_than_the_timeout():
    world, source, new = datacenters()
    fill(source, 300, 30_000)
    settled(world)
    slow_down(world)
    FAULTS["new_machine"](world, new)()
    world.run(2)
    value, replies = world.rng.randbytes(1_400_000), []
    for words in ((b"SET", b"large", value), (b"GET", b"large")):
        send(new, words, "DC_QUORUM", lambda _, reply: replies.append(reply))
        assert world.run(30, lambda: replies) and leader(new).exchange.is_filling
        assert replies.pop() == (b"OK" if words[0] == b"SET" else value)


@pytest.mark.parametrize("fault", ["new_machine", "none"], ids=["full sync", "catch-up"])
def test_a_copy_continues_at_its_cursor_after_each_partition(fault):
    world, source, other = datacenters(limits=Limits(log_bytes=6000, recent_bytes=1500))
    heal = isolate(other)
    fill(source, 1000, 8000)
    call(source, "DEL", "k0")
    slow_down(world)
    REMOTE_FAULTS[fault](world, other)()
    for _ in range(10):  # none of these times is long enough for the whole copy
        heal()
        world.run(12)
        heal = isolate(other)
        world.run(4)
    assert all(stored(other, f"k{number}") for number in range(1, 1000)) and stored(other, "k0") is None
    heal()
    settled(world)


def test_a_full_sync_makes_room_for_heartbeats_again_if_the_link_becomes_slow():
    world, source, new = datacenters()
    fill(source, 1000, 20_000)
    settled(world)
    slow_down(world)
    world.link = Link(bytes_per_s=20 * RATE)
    FAULTS["new_machine"](world, new)()
    world.run(3)
    world.link = Link(bytes_per_s=RATE)
    world.run(15)
    end_us = world.now_us + 5e6
    assert_heard_until(world, new, lambda: world.now_us > end_us, 6)
    assert leader(new).exchange.is_filling


def test_a_queue_ends_if_its_receiver_restarts_before_the_first_receipt_arrives():
    limits = Limits(part_bytes=400)
    sender, receiver, restarted = (Bulk(name, limits, count(1).__next__) for name in "abb")
    sender.add("b", ("shard", VALUES), bytes(800), 0)
    (_, first), (_, second) = sender.due("b", 0)
    sender.on_receipt("b", "shard", receiver.on_part("a", "shard", first, 1)[0], 2)
    restarted.on_part("a", "shard", second, 3)
    sender.tick(now_ms := 2 * limits.silence_ms)
    ((_, again),) = sender.due("b", now_ms)
    sender.on_receipt("b", "shard", restarted.on_part("a", "shard", again, now_ms)[0], now_ms)
    assert not sender.queues


@pytest.mark.parametrize("seed", range(5))
def test_frames_arrive_whole_and_in_order_if_parts_and_receipts_overtake_each_other_or_get_lost(seed):
    rng, limits = Random(seed), Limits(part_bytes=400)
    sender, receiver = Bulk("a", limits, count(1).__next__, {"b"}), Bulk("b", limits, count(1).__next__, {"a"})
    frames, arrived, on_the_way = [rng.randbytes(rng.randrange(1, 9000)) for _ in range(20)], [], []
    for frame in frames:
        sender.add("b", ("shard", VALUES), frame, 0)
    for now_ms in range(0, 300_000, 10):
        sender.tick(now_ms)
        fresh = [part for _, part in sender.due("b", now_ms)]
        for message in [one for at_ms, one in on_the_way if at_ms == now_ms]:
            if isinstance(message, Part):
                receipt, whole = receiver.on_part("a", "shard", message, now_ms)
                arrived += whole
                fresh.append(receipt)
            else:
                sender.on_receipt("b", "shard", message, now_ms)
        on_the_way = [one for one in on_the_way if one[0] > now_ms]
        on_the_way += [(now_ms + 10 * rng.randint(4, 12), one) for one in fresh if rng.random() > 0.01]
        if not sender.queues:
            break
    assert arrived == frames and not sender.queues
