"""A datacenter of log nodes in virtual time: the production state machine, with a simulated network, disk and Redis.

Everything that happens follows from the seed. A node's process can be killed or paused between any two events, also
between its datastore's transaction and the reply.
"""

import copy
import heapq
import itertools
import re
from collections import Counter, deque
from dataclasses import dataclass, replace
from functools import lru_cache
from random import Random

from dynomite_mp.datastore.interface import StoreOptions
from dynomite_mp.datastore.redis.writes import RedisCommands
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import AT_ANY
from dynomite_mp.protocol.redis.transactions import words_of
from dynomite_mp.replication.log.local_copy import EXPIRED
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.shards import ShardMap, datacenter_of, member_of, shards_of

from .disk import MemoryDisk
from .store import Connection, SimulatedRedis, Store

UNIX_START_US = 1_800_000_000_000_000
PACKET_BYTES, RETRANSMIT_US = 1400, 200_000
BUSY_TICK_US, IDLE_TICK_US = 10_000, 100_000
POISON = re.compile(rb"SUNIONSTORE\r\n\$\d+\r\n\{poison\d+")
"""A request that keeps each datastore that executes it busy for HANG_US."""
HANG_US = 4_500_000


@dataclass
class Link:
    """What the network between two datacenters adds to their delay. A test may change it while the world runs."""

    jitter_ms: float = 0
    loss: float = 0
    """Of each packet. TCP sends a lost one again, so its connection stalls for a round trip and a timeout."""
    bytes_per_s: float = 0
    """In each direction; 0: no limit."""


class World:
    """`far` has the racks and the nodes per rack of each further datacenter. `shards` are those of all of them.

    `delay_ms` is the delay between datacenters in each direction, so a round trip takes twice as long.
    """

    def __init__(self, seed, racks, nodes_per_rack=1, limits=None, remote=(), delay_ms=80):
        self.rng = Random(seed)
        self.now_us = 0
        self.limits = limits or Limits()
        self.counts = Counter()
        self.cut = set()  # (sender, target)
        self.resetting = set()  # members whose connections are reset by each frame of more than one packet
        self._owns = {}  # by token ranges
        self._events = []
        self._order = itertools.count()
        self.delay_us = delay_ms * 1000
        sizes = {f"dc{number}": size for number, size in enumerate([(racks, nodes_per_rack), *remote], 1)}
        nodes = [
            Node(dc, f"r{rack}", f"{dc}r{rack}n{place}", 1, (place * (2**32 // per_rack),))
            for dc, (count, per_rack) in sizes.items()
            for rack in range(count)
            for place in range(per_rack)
        ]
        topology = Topology.build([replace(nodes[0], is_local=True), *nodes[1:]])
        self.shards_by_datacenter = {dc.name: shards_of(dc) for dc in topology.datacenters}
        self.shards = [shard for shards in self.shards_by_datacenter.values() for shard in shards]
        self._maps = {dc: ShardMap(shards) for dc, shards in self.shards_by_datacenter.items()}
        self.machines = {member_of(node): Machine(self, member_of(node)) for node in nodes}
        self._arrivals = {}
        self.link = Link()
        self.backoff_us = 0  # the wait of a node before it tries again to connect to one that was down
        self.remote_bytes = 0  # that were sent between datacenters
        self.local_bytes_per_s = 0  # that each machine can send within its datacenter; 0: no limit
        self.local_bytes = 0
        self._free_us = {}  # by pair of datacenters: when the link has sent all that it was given

    def at(self, delay_us, call, *arguments):
        heapq.heappush(self._events, (self.now_us + int(delay_us), next(self._order), call, arguments))

    def run(self, seconds, until=None, every_us=1000):
        """Returns whether `until()` has come true."""
        end_us, looked_us = self.now_us + int(seconds * 1e6), -1
        while self._events and self._events[0][0] <= end_us:
            self.now_us, _, call, arguments = heapq.heappop(self._events)
            call(*arguments)
            if until is not None and self.now_us > looked_us + every_us:
                looked_us = self.now_us
                if until():
                    return True
        self.now_us = end_us
        return until is not None and until()

    def token_of(self, key):
        return hash_key("murmur", tagged(key, "{}"))

    def shard_index(self, key, datacenter="dc1"):
        return self._maps[datacenter].index_of(self.token_of(key))

    def keys_in(self, shard):
        def owns(key):
            token = self.token_of(key)
            return any(first <= token <= last for first, last in shard.ranges)

        if shard.ranges not in self._owns:
            self._owns[shard.ranges] = lru_cache(maxsize=256)(owns)
        return self._owns[shard.ranges]

    def latency_us(self):
        return self.rng.choice((50, 100, 100, 200, 200, 400, 3000))

    def far_delay_us(self, way, size_bytes):
        """Send so many bytes from the first datacenter of `way` to the second, and return how long they take."""
        link, delay_us = self.link, self.delay_us
        self.remote_bytes += size_bytes
        if link.bytes_per_s:
            self._free_us[way] = max(self._free_us.get(way, 0), self.now_us) + size_bytes * 1e6 / link.bytes_per_s
            delay_us += self._free_us[way] - self.now_us
        if link.jitter_ms:
            delay_us += self.rng.random() * link.jitter_ms * 1000
        if link.loss and self.rng.random() > (1 - link.loss) ** (1 + size_bytes // PACKET_BYTES):
            delay_us += 2 * self.delay_us + RETRANSMIT_US
        return int(delay_us)

    def _queued_us(self, sender, size_bytes):
        free_us = max(self._free_us.get(sender, 0), self.now_us) + size_bytes * 1e6 / self.local_bytes_per_s
        self._free_us[sender] = free_us
        return int(free_us - self.now_us)

    def stall(self, senders, targets, seconds):
        """Hold back what the senders send to the targets during that time. Nothing is lost."""
        for pair in itertools.product(senders, targets):
            self._arrivals[pair] = max(self._arrivals.get(pair, 0), self.now_us + int(seconds * 1e6))

    def carry(self, sender, target, call, *arguments, size_bytes=0):
        """In order between two nodes, as on a connection."""
        if (sender, target) not in self.cut:
            way = datacenter_of(sender), datacenter_of(target)
            delay_us = self.latency_us() + (self.far_delay_us(way, size_bytes) if way[0] != way[1] else 0)
            if way[0] == way[1]:
                self.local_bytes += size_bytes
                delay_us += self._queued_us(sender, size_bytes) if self.local_bytes_per_s else 0
            arrival_us = max(self._arrivals.get((sender, target), 0), self.now_us + delay_us)
            self._arrivals[sender, target] = arrival_us
            self.at(arrival_us - self.now_us, call, *arguments)

    def start(self):
        for machine in self.machines.values():
            machine.start()

    def leader_of(self, shard):
        """The machine whose replica leads with the highest epoch, or None."""
        terms = {
            machine: machine.node.replicas[shard.name].status().term
            for machine in map(self.machines.get, shard.members)
            if machine.node is not None
        }
        return max((machine for machine in terms if terms[machine] > 0), key=terms.get, default=None)

    def contents(self, shard):
        """What each replica's datastore holds of the shard, with the deadlines."""
        owns, found = self.keys_in(shard), {}
        for member in shard.members:
            keys = self.machines[member].store.keys
            keys.now_ms = (UNIX_START_US + self.now_us) // 1000
            own = [key for key in list(keys.values) if not key.startswith(RESERVED) and owns(key)]
            found[member] = {key: (keys.get(key), keys.expiries.get(key)) for key in own if keys.get(key) is not None}
        return found

    @property
    def has_paused_store(self):
        """A request can hang a datastore after the last round of faults, when another datacenter sends it."""
        return any(one._is_store_paused for one in self.machines.values())

    def is_settled(self):
        for shard in self.shards:
            leader = self.leader_of(shard)
            if leader is None:
                return False
            last = leader.node.replicas[shard.name].copy.log.last
            exchange = leader.node.replicas[shard.name].role.exchange
            if exchange and (exchange.confirmed < last or not exchange.is_settled):
                return False
            for machine in map(self.machines.get, shard.members):
                own = machine.node and machine.node.replicas[shard.name].copy
                if not own or own.clean != last or own.commit != last or own.dirty or own.ballot.unmerged_from:
                    return False
                if not machine.readable.get(shard.name) or not own.ballot.remembers:
                    return False
        return all(one.is_idle for machine in self.machines.values() for one in machine.node.coordinators)


class Machine:
    """One node: its files and its datastore, which outlive its process, and the Host of its LogNode."""

    commands = RedisCommands()

    def __init__(self, world, member):
        self.world = world
        self.member = member
        self.datacenter = datacenter_of(member)
        self.store = Store()
        self.disks, self.lost_writes, self._unfinished = {}, {}, {}
        self.node = None
        self.clock_offset_us = 0
        self.has_crashed = False
        self.is_store_up = True
        self._is_paused = self._is_store_paused = self._flushes = False
        self._inbox = deque()
        self._store_inbox = deque()
        self._connections = {}
        self._life = 0
        self._in_backoff = set()
        self._reset = set()
        self.allowed = {}
        self.readable = {}
        self.askers = set()
        self.poisons = set()  # those that have hung this datastore

    # ---- its life

    def start(self):
        world = self.world
        self._life += 1
        self.allowed, self.readable, self._flushes = {}, {}, False
        remote = dict(world.shards_by_datacenter)
        self.node = LogNode(self.member, remote.pop(self.datacenter), self, world.limits, self.has_crashed, remote)
        self.has_crashed = False
        self._connect_store()
        self._tick(self._life)
        for other in world.machines.values():
            if other is not self:
                self._link_to(other)
                other._in_backoff.add(self.member)
                if world.backoff_us:
                    world.at(world.backoff_us, other.reconnect, self.member)
                else:
                    other.reconnect(self.member)

    def _link_to(self, other):
        def link():
            if other.node is not None and {(self.member, other.member), (other.member, self.member)} <= self.world.cut:
                self.world.at(50_000, self.happen, self._life, link)  # no connection begins across a partition
            elif self.node is not None:
                self.node.on_link(other.member, other.node is not None, has_ended=other.node is None)

        self.world.at(self.world.rng.randrange(1000, 60_000), self.happen, self._life, link)

    def kill(self):
        self.node, self._is_paused = None, False
        self._life += 1
        self._inbox.clear()
        askers, self.askers = self.askers, set()
        for asker in sorted(askers):
            asker(None)
        for other in self.world.machines.values():
            if other is not self and other.node is not None:
                self.world.carry(self.member, other.member, other.lose_link, self)

    def lose_link(self, other):
        self.happen(self._life, lambda: self.node.on_link(other.member, False))
        self._link_to(other)

    def leave(self):
        """TERM: it hands over, and ends when its requests are done."""

        def begin():
            for replica in self.node.replicas.values():
                replica.is_leaving = True
            self.node.note_order()

        self.happen(self._life, begin)
        self.world.at(200_000, self.happen, self._life, self.kill)

    def pause(self, is_paused):
        self._is_paused = is_paused
        while self._inbox and not self._is_paused:
            self.happen(*self._inbox.popleft())

    def pause_store(self, is_paused):
        self._is_store_paused = is_paused
        while self._store_inbox and not self._is_store_paused:
            self._serve(*self._store_inbox.popleft())

    def stop_store(self):
        self.is_store_up = self._is_store_paused = False
        self._store_inbox.clear()
        self.close_store_connections()

    def close_store_connections(self):
        connections, self._connections = self._connections, {}
        for shard, connection in connections.items():
            connection.is_open = False
            self.happen(self._life, lambda shard=shard: self.node.on_datastore(shard, False))
        self.world.at(2000, self.happen, self._life, self._connect_store)

    def start_store(self):
        self.is_store_up = True
        self.happen(self._life, self._connect_store)

    def _connect_store(self):
        for replica in self.node.replicas.values() if self.is_store_up else ():
            if replica.shard not in self._connections or self._connections[replica.shard].life != self._life:
                connection = self._connections[replica.shard] = Connection()
                connection.life = self._life
                self.node.on_datastore(replica.shard, True)

    def files(self):
        return copy.deepcopy(self.disks)

    def restore(self, disks):
        self.disks = disks
        for disk in disks.values():
            disk.is_copy = True

    def happen(self, life, call, *arguments):
        """An event of the process; one of an earlier life is void."""
        if life != self._life or self.node is None:
            return
        if self._is_paused:
            self._inbox.append((life, call, *arguments))
            return
        self.node.read_clock()
        call(*arguments)
        if call != self._flush and not self._flushes and self.node is not None:
            self._flushes = True
            self.world.at(self.world.rng.choice((0, 0, 50)), self.happen, life, self._flush)

    def _flush(self):
        self._flushes = False
        self.node.flush()

    def _tick(self, life):
        self.node.tick()
        self.world.at(BUSY_TICK_US if self.node.is_busy else IDLE_TICK_US, self.happen, life, self._tick, life)

    # ---- clients

    def ask(self, command, keys, is_write, level, asker):
        """What the request path does: a read at DC_ONE goes to a datastore directly if it may. `asker` gets the reply,
        or None if this node dies first."""
        if self.node is None:
            self.world.at(1000, asker, False)
            return
        self.askers.add(asker)
        self.happen(self._life, self._route, command, keys, is_write, level, asker)

    def _route(self, command, keys, is_write, level, asker, may_read=True):
        world = self.world
        index, token = world.shard_index(keys[0], self.datacenter), world.token_of(keys[0])
        shard = self.node.shards[index]
        near = [one for one in self.allowed.get(shard.name, ()) if one.split("/")[0] == self.member.split("/")[0]]
        if may_read and level == AT_ANY and not is_write and near and not self.node.outboxes.tokens.has(token):
            again = self._life, self._route, command, keys, is_write, level, asker, False
            world.carry(self.member, near[0], world.machines[near[0]]._read, self, shard, command, asker, again)
            world.at(world.limits.silence_ms * 1000, self._read_again, asker, again)
        else:
            asker.is_direct = False
            self.node.coordinators[index].submit(asker, command, token, is_write, level, 2)

    def _read_again(self, asker, again):
        if asker in self.askers and asker.is_direct:
            asker.is_direct = False
            self.happen(*again)

    def _read(self, asking, shard, command, asker, again):
        def read():
            if self.readable.get(shard.name) and self.is_store_up and not self._is_store_paused:
                reply = self.store.execute(words_of(command), self.wall_us() // 1000)
                back = asking.happen, again[0], lambda: asker.is_direct and asking.reply(asker, reply)
            else:
                back = asking._read_again, asker, again
            self.world.carry(self.member, asking.member, *back)

        self.happen(self._life, read)

    # ---- ports.Host

    def monotonic_us(self):
        return self.world.now_us

    def wall_us(self):
        return UNIX_START_US + self.world.now_us + self.clock_offset_us

    def nonce(self):
        return self.world.rng.randrange(2**40, 2**62)

    def disk(self, shard):
        return self.disks.setdefault(shard.name, MemoryDisk())

    def datastore(self, shard):
        return SimulatedRedis(shard.name, self.keys_in(shard), StoreOptions(clock_ms=lambda: self.wall_us() // 1000))

    def keys_in(self, shard):
        return self.world.keys_in(shard)

    def exchange(self, shard, exchange):
        if connection := self._connections.get(shard):
            self.world.at(self.world.latency_us() / 2, self._serve, shard, connection, exchange)

    def _serve(self, shard, connection, exchange):
        """What a killed process has sent is still executed."""
        if self._is_store_paused:
            self._store_inbox.append((shard, connection, exchange))
        elif connection.is_open and (poison := POISON.search(exchange.payload)) and poison[0] not in self.poisons:
            self.poisons.add(poison[0])
            self.pause_store(True)
            self._store_inbox.append((shard, connection, exchange))
            self.world.at(HANG_US, self.pause_store, False)
        elif connection.is_open:
            replies = self.store.serve(connection, exchange.payload, self.wall_us() // 1000)
            assert len(replies) == exchange.replies

            def deliver():
                if connection.is_open:
                    self.node.on_datastore_replies(shard, replies)

            self.world.at(self.world.latency_us() / 2, self.happen, connection.life, deliver)

    def send(self, member, frame):
        target = self.world.machines[member]
        if self.node.peers.all[member].is_linked and member not in self._reset:
            if len(frame) > PACKET_BYTES and self.member in self.world.resetting:
                self._reset.add(member)
                self.world.at(100, self._notice_reset, target)
                return
            event = target.happen, target._life, lambda: target.node.on_frame(frame)
            self.world.carry(self.member, member, *event, size_bytes=len(frame))

    def send_now(self, member, frame):
        type(self).send(self, member, frame)

    def _notice_reset(self, other):
        self._reset.discard(other.member)
        self.lose_link(other)

    def reconnect(self, member):
        if member in self._in_backoff:
            self._in_backoff.remove(member)
            self._link_to(self.world.machines[member])

    def reply(self, asker, reply):
        if asker in self.askers:
            self.askers.remove(asker)
            self.world.at(20, asker, reply)

    def reply_all(self, askers, replies):
        for asker, reply in zip(askers, replies, strict=True):
            self.reply(asker, reply)

    def allow_reads(self, shard, members):
        self.allowed[shard.name] = members

    def serve_reads(self, shard, is_readable):
        self.readable[shard.name] = is_readable

    def on_written(self, keys):
        self.world.counts["accepted expiries"] += bool(keys) and keys[-1].startswith(EXPIRED)

    def publish(self, messages):
        pass

    def set_aside(self, writes, are_conflicts=False):
        name = "set aside as a conflict" if are_conflicts else "set aside"
        self.world.counts.update((name, command) for _, _, _, command, _, _ in writes)

    def save_lost_writes(self, name, writes, *, is_first):
        self._unfinished[name] = ([] if is_first else self._unfinished[name]) + list(writes)

    def has_begun_lost_writes(self, name):
        return name in self._unfinished

    def finish_lost_writes(self, name):
        self.lost_writes[name] = self._unfinished.pop(name)

    def on_strays(self, keys):
        raise AssertionError(f"no script writes {keys}")

    def note_conflict(self, key, kind, outcome):
        self.world.counts[kind, outcome] += 1

    def count(self, name, amount=1):
        self.world.counts[name] += amount
