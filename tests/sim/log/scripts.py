"""What scripted tests of the replication log ask of a simulated datacenter with one shard."""

from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.messages import BLIND, Requests
from dynomite_mp.protocol.redis import transactions

from .runs import Asker, send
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
    machine.ask(transactions.unit([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, level, Asker(replies.append))
    assert machine.world.run(10, lambda: replies)
    return replies[0]


def delay_overwrites(machine):
    """Hold back what the machine's outbox sends, until another request follows. Return a function that ends this."""
    env, held = machine.node._env, []
    send_now = env.send

    def send_held():
        while held:
            send_now(*held.pop(0))

    def send_later(member, shard, message):
        if type(message) is not Requests:
            return send_now(member, shard, message)
        held.append((member, shard, message))
        return None if all(request[1] == BLIND for request in message.requests) else send_held()

    def end():
        del env.send
        send_held()

    env.send = send_later
    return end


def timed(machine, *words, level="DC_ONE"):
    """Return the reply and the virtual seconds that it took."""
    world, began_us, found = machine.world, machine.world.now_us, []
    asked = tuple(str(word).encode() for word in words)
    send(machine, asked, level, lambda _, reply: found.append((reply, (world.now_us - began_us) / 1e6)))
    assert world.run(10, lambda: found), f"no reply to {words}"
    return found[0]
