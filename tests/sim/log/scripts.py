"""What scripted tests of the replication log ask of a simulated datacenter with one shard."""

from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.framing import frame_of, opened
from dynomite_mp.protocol.log.messages import BLIND, Requests
from dynomite_mp.protocol.redis import transactions

from .runs import Asker, ask, partition, send, settle, started
from .world import UNIX_START_US


def leader_first(world):
    leader = world.leader_of(world.shards[0])
    return [leader, *(machine for machine in world.machines.values() if machine is not leader)]


def replica_of(machine):
    (replica,) = machine.node.replicas.values()
    return replica


def stored(machine, key):
    """Return the key's value in the machine's own datastore."""
    machine.store.keys.now_ms = (UNIX_START_US + machine.world.now_us) // 1000
    return machine.store.keys.get(key.encode())


def flush(machine, level):
    """Return the reply to a transaction that has only a FLUSHDB."""
    replies = []
    machine.ask(transactions.wrap([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, level, Asker(replies.append))
    assert machine.world.run(10, lambda: replies)
    return replies[0]


def delay_overwrites(machine):
    """Hold back what the machine's outbox sends, until another request follows. Return a function that ends this."""
    held, send_now, node = [], machine.send, machine.node

    def send_held():
        while held and machine.node is node:
            send_now(*held.pop(0))

    def send_later(member, frame):
        sender, messages = opened(frame)
        requests = [one for one in messages if type(one[1]) is Requests]
        if not requests or machine.node is not node:
            return send_now(member, frame)
        send_now(member, frame_of(sender, [one for one in messages if type(one[1]) is not Requests]))
        held.append((member, frame_of(sender, requests)))
        return None if all(one.kind == BLIND for _, message in requests for one in message.requests) else send_held()

    def end():
        del machine.send
        send_held()

    machine.send = send_later
    return end


def timed(machine, *words, level="DC_ONE"):
    """Return the reply and the virtual seconds that it took."""
    world, began_us, found = machine.world, machine.world.now_us, []
    asked = tuple(str(word).encode() for word in words)
    send(machine, asked, level, lambda _, reply: found.append((reply, (world.now_us - began_us) / 1e6)))
    assert world.run(10, lambda: found), f"no reply to {words}"
    return found[0]


def slow_down(world, sender, target, delay_us):
    """Delay one direction, which loosens one bound of the clocks' difference by as much."""
    carry = world.carry

    def slowly(source, to, *arguments, **named):
        if (source, to) == (sender.member, target.member):
            world.stall([source], [to], delay_us / 1e6)
        carry(source, to, *arguments, **named)

    world.carry, world.latency_us = slowly, lambda: 100
    world.run(3)


def partitioned(*commands, limits=None):
    world = started(limits=limits)
    leader, alone, _ = leader_first(world)
    for command in commands:
        ask(leader, *command.split(), level="DC_QUORUM")
    settle(world)
    heal = partition(world, [alone.member])
    world.run(1.5)
    return world, leader, alone, heal


def conflicts_in(world):
    return b"".join(name[1] for name in world.counts if name[0] == "set aside as a conflict")
