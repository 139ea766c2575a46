"""Changes of the topology in virtual time: the simulator's machines, each with a Mover."""

import itertools
from dataclasses import replace

from dynomite_mp.datastore.interface import Exchange, StoreOptions
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.log.entries import KEYS, RESERVED
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.log.shards import Shard, ShardMap
from dynomite_mp.replication.moves import planner
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.mover import Mover
from dynomite_mp.replication.moves.ports import MapStore, Stored, UnloggedKeys

from . import runs
from .disk import MemoryDisk
from .store import Connection, SimulatedRedis
from .world import BUSY_TICK_US, IDLE_TICK_US, Machine, World

SPACE = 2**32
MOVE = Shard("move", (), ())  # names the move's datastore connection


class MoveHost:
    """See cluster.moves.ports.MoveHost."""

    sync_ms = 0

    def __init__(self, machine):
        self._machine = machine
        self.monotonic_us, self.wall_us, self.nonce = machine.monotonic_us, machine.wall_us, machine.nonce
        self.follow, self.hold = machine.follow, machine.hold
        self.connection = None
        self.is_wanted = False

    @property
    def log(self):
        return self._machine.node

    def send(self, address, frame):
        machine, target = self._machine, self._machine.world.machines[address]
        event = target.happen, target.life, target.wake_mover, lambda: target.mover.on_frame(frame)
        machine.world.carry(machine.name, target.name, *event, size_bytes=len(frame))

    def unconnected(self):
        return ""

    def has_requests(self):
        return False

    def unlogged_keys(self):
        return UnloggedKeys.NONE if self._machine.stored.map is None else UnloggedKeys.OWN

    def has_checked_positions(self):
        return False

    def keys_in(self, ranges):
        return self._machine.keys_in(Shard("", (), ranges))

    def datastore(self, name, ranges):
        return SimulatedRedis(name, self.keys_in(ranges), StoreOptions())

    def connect(self, is_wanted):
        machine, self.is_wanted = self._machine, is_wanted
        if not is_wanted and self.connection is not None:
            self.connection.is_open, self.connection = False, None
            machine.mover.steps.on_datastore(False)
        elif is_wanted and self.connection is None and machine.is_store_up:
            connection = self.connection = Connection()
            up = lambda: connection.is_open and machine.mover.steps.on_datastore(True)  # noqa: E731
            machine.world.at(500, machine.happen, machine.life, machine.wake_mover, up)

    def exchange(self, exchange):
        machine, connection, life = self._machine, self.connection, self._machine.life

        def serve():
            if connection.is_open:
                replies = machine.store.serve(connection, exchange.payload, machine.wall_us() // 1000)
                give = lambda: connection.is_open and machine.mover.steps.on_replies(replies)  # noqa: E731
                machine.world.at(machine.world.latency_us() / 2, machine.happen, life, machine.wake_mover, give)

        if connection is not None:
            machine.world.at(machine.world.latency_us() / 2, serve)

    def disk(self, shard):
        return self._machine.disks.setdefault(shard, MemoryDisk())

    def shards_on_disk(self):
        return list(self._machine.disks)

    def forget(self, shards):
        return Exchange(self._machine.commands.forget(shards), 1)

    def set_aside(self, writes, are_conflicts):
        self._machine.set_aside(writes, are_conflicts)

    def has_set_aside(self):
        return self._machine.has_set_aside

    def remove_files(self, shards):
        for name in shards:
            del self._machine.disks[name]


class MovingMachine(Machine):
    """Its `member` changes with the generation, and its `node` is None while it runs no log. Its `name` stays."""

    def __init__(self, world, configured, contacts=()):
        local = configured.local
        super().__init__(world, f"{local.rack}/{local.host}/0@{local.dc}")
        self.name, self.address = self.member, local.address
        self._configured, self._contacts = configured, contacts
        self.stored, self.has_set_aside = Stored(), False
        self.mover = self.host = self._shards = None
        self._held = None

    @property
    def life(self):
        return self._life

    def start(self):
        self._life += 1
        self._flushes, self._held, self._shards = False, None, None
        self._is_due, self._acts = True, 0
        self.host = MoveHost(self)
        store = MapStore(Stored.decode(self.stored.encode()), lambda stored: setattr(self, "stored", stored))
        self.mover = Mover(self.host, self.world.limits, store, self._configured, self._contacts)
        self.follow()
        self.has_crashed = False  # only the replicas that it had can have lost writes
        self.happen(self._life, self._tick, self._life)
        for other in self.world.machines.values():
            if other is not self:
                self._link_to(other)
                other._link_to(self)

    def follow(self):
        layout, me = self.mover.map.layout, self.mover.id
        shards = layout.shards if self.mover.is_member and layout.has_log else None
        if shards == self._shards:
            return
        if self.node is not None:
            self.node.close()
        for connection in self._connections.values():
            connection.is_open = False
        self._shards, self.node, self._connections, self.allowed, self.readable = shards, None, {}, {}, {}
        if shards is not None:
            remote, self.member = dict(shards), layout.members[me]
            own = remote.pop(self.datacenter)
            self._map = ShardMap(own)
            self.node = LogNode(self.member, own, self, self.world.limits, self.has_crashed, remote)
            self.has_crashed = False
            self.mover.steps.restrain()
            self._connect_store()
            for other in self.world.machines.values():
                if other.mover is not None:
                    self._note_link(other)

    def _member_at(self, other):
        layout = self.mover.map.layout
        return next((layout.members[one.id] for one in layout.nodes.values() if one.address == other.address), "")

    def _machine_of(self, member):
        layout = self.mover.map.layout
        return self.world.machines[layout.nodes[layout.ids[member]].address]

    def _note_link(self, other):
        if self.node is not None:
            self.node.on_link(self._member_at(other), other.mover is not None, has_ended=other.mover is None)

    def _link_to(self, other):
        def link():
            self._note_link(other)
            if self._member_at(other):
                self.mover.on_link(other.address)

        self.world.at(self.world.rng.randrange(1000, 60_000), self.happen, self._life, link)

    def kill(self):
        self.node = self.mover = None
        self._life, self._is_paused = self._life + 1, False
        self._inbox.clear()
        askers, self.askers = self.askers, set()
        for asker in sorted(askers):
            asker(None)
        for other in self.world.machines.values():
            self.world.carry(self.name, other.name, other.happen, other.life, other._note_link, self)

    def leave(self):
        super().leave() if self.node is not None else self.kill()

    def close_store_connections(self):
        super().close_store_connections()
        if self.mover is not None and self.host.connection is not None:
            self.host.connection.is_open, self.host.connection = False, None
            self.happen(self._life, self.mover.steps.on_datastore, False)

    def _connect_store(self):
        if self.node is not None:
            super()._connect_store()

    def happen(self, life, call, *arguments):
        if life != self._life or self.mover is None:
            return
        if self._is_paused:
            self._inbox.append((life, call, *arguments))
            return
        if self.node is not None:
            self.node.read_clock()
        call(*arguments)
        if call != self._flush and not self._flushes:
            self._flushes = True
            self.world.at(self.world.rng.choice((0, 0, 50)), self.happen, life, self._flush)

    def wake_mover(self, event):
        """As in a real node, the Mover's own events make it act, and those of the log do not."""
        event()
        self._is_due = True

    def _flush(self):
        self._flushes = False
        if self._is_due:
            self._is_due, self._acts = False, self._acts + 1
            self.mover.act()
            self.world.at(self.mover.tick_ms * 1000, self._on_timer, self._life, self._acts)
        if self.node is not None:
            self.node.flush()

    def _tick(self, life):
        if self.node is not None:
            self.node.tick()
        delay_us = BUSY_TICK_US if self.node is None or self.node.is_busy else IDLE_TICK_US
        self.world.at(delay_us, self.happen, life, self._tick, life)

    def _on_timer(self, life, acts):
        if acts == self._acts:
            self.happen(life, self.wake_mover, lambda: None)

    def send(self, member, frame):
        target = self._machine_of(member)
        if self.node.peers.all[member].is_linked:
            event = target.happen, target.life, lambda: target.node and target.node.on_frame(frame)
            self.world.carry(self.name, target.name, *event, size_bytes=len(frame))

    def on_written(self, keys):
        super().on_written(keys)
        for key in keys:
            self.world.writers.setdefault(key, self.datacenter)

    def note_conflict(self, key, kind, outcome):
        super().note_conflict(key, kind, outcome)
        if (kind, outcome) == ("value", "the later value wins"):
            self.world.replaced.add(key)

    def set_aside(self, writes, are_conflicts=False):
        super().set_aside(writes, are_conflicts)
        self.has_set_aside = True
        self.world.saved.update(key for write in writes for key in write[KEYS])

    # ---- clients

    def hold(self, is_held):
        if is_held:
            self._held = self._held or []
        elif self._held is not None:
            held, self._held = self._held, None
            for request in held:
                self._route(*request)

    def ask(self, command, keys, is_write, level, asker):
        if self.mover is None:
            self.world.at(1000, asker, False)
            return
        self.askers.add(asker)
        self.happen(self._life, self._route, command, keys, is_write, level, asker)

    def _route(self, command, keys, is_write, level, asker):
        if not self.mover.is_member:
            self.reply(asker, error_line("no_member"))
        elif self._held is not None or self.mover.map.is_paused:
            self._held = [*(self._held or ()), (command, keys, is_write, level, asker)]
        else:
            token = self.world.token_of(keys[0])
            self.node.coordinators[self._map.index_of(token)].submit(asker, command, token, is_write, level, 2)


class MovingWorld(World):
    """Its machines are known by their addresses."""

    def __init__(self, seed, racks, nodes_per_rack=1, **others):
        super().__init__(seed, racks, nodes_per_rack, **others)
        nodes = [
            Node(machine.datacenter, member.split("/")[0], f"n{number}", 1, (int(member.split("/")[1].split("@")[0]),))
            for number, (member, machine) in enumerate(self.machines.items())
        ]
        self._numbers = itertools.count(len(nodes))
        self.writers = {}  # the datacenter that has first written each key
        self.replaced, self.saved = set(), set()  # the keys that a catch-up has reported, and those set aside
        topologies = (Topology.build([replace(one, is_local=one is own) for one in nodes]) for own in nodes)
        self.machines = {topology.local.address: MovingMachine(self, topology) for topology in topologies}
        self._first_map = ClusterMap.of_topology(next(iter(self.machines.values()))._configured)

    @property
    def map(self):
        maps = (one.stored.map for one in self.machines.values() if one.stored.map is not None)
        return max(maps, key=lambda one: one.version, default=self._first_map)

    @property
    def members(self):
        return [self.machines[node.address] for node in self.map.nodes if node.id in self.map.voters]

    def replicas_of(self, shard, layout=None):
        layout = layout or self.map.layout
        return [self.machines[layout.nodes[layout.ids[member]].address] for member in shard.members]

    def leader_of(self, shard):
        replicas = {one: one.node and one.node.replicas.get(shard.name) for one in self.machines.values()}
        terms = {one: own.status().term for one, own in replicas.items() if own and one.member in shard.members}
        return max((one for one in terms if terms[one] > 0), key=terms.get, default=None)

    def start_node(self, datacenter, rack):
        topology = Topology.build([Node(datacenter, rack, f"n{next(self._numbers)}", 1, (0,), is_local=True)])
        machine = MovingMachine(self, topology, [self.members[0].address])
        self.machines[machine.address] = machine
        machine.start()
        return machine

    def change(self, add=(), remove=(), lost=(), rate=1 << 20):
        """Starts a node for each (datacenter, rack) of `add`, and orders the change. The others are addresses."""
        current = self.map
        locals_ = [self.start_node(*place)._configured.local for place in add]
        added = [MapNode(f"{one.address}#{current.version}", one.dc, one.rack, one.host, 1, ()) for one in locals_]
        gone, dead = planner.selected(current.nodes, [*remove, *lost]), planner.selected(current.nodes, lost)
        target = planner.target_of(current.nodes, added, gone, SPACE, rebalance=False)
        evicting = [node.id for node in (*current.nodes, *added) if self.machines[node.address].store.evicts]
        wanted = current.begun(target, [node.id for node in dead], rate, 77, evicting)
        self.order(wanted, [one for one in self.members if one.address not in lost][-1])
        return wanted

    def order(self, wanted, machine):
        machine.happen(machine.life, machine.wake_mover, lambda: machine.mover.order(wanted))
        assert self.run(10, lambda: self.map.version >= wanted.version), described(self)

    def has_changed(self):
        return not (self.map.target or any(one.stored.has_leftovers for one in self.machines.values()))

    def is_settled(self):
        current = self.map
        running = [one for one in self.machines.values() if one.mover is not None]
        if current.target or any(one.stored.has_leftovers for one in running):
            return False
        ends = {}
        for machine in self.members:
            if machine.mover is None or machine.mover.map.version != current.version or not machine.node.is_drained:
                return False
            for name, replica in machine.node.replicas.items():
                copy, exchange = replica.copy, getattr(replica.role, "exchange", None)
                if not (machine.readable.get(name) and copy.commit == copy.clean == copy.log.last) or copy.dirty:
                    return False
                if ends.setdefault((machine.datacenter, name), copy.log.last) != copy.log.last:
                    return False
                is_exchanged = not exchange or (exchange.confirmed >= copy.log.last and exchange.is_settled)
                if copy.ballot.unmerged_from or not is_exchanged:
                    return False
        return True

    def contents(self, shard):
        """By datacenter too, since they must all be equal in the end."""
        layout, found = self.map.layout, {}
        for node in layout.nodes.values():
            keys = self.machines[node.address].store.keys
            keys.now_ms = self.machines[node.address].wall_us() // 1000
            own = (key for key in list(keys.values) if not key.startswith(RESERVED) and keys.get(key) is not None)
            rack = found.setdefault((node.dc, node.rack), {})
            rack |= {key: (keys.get(key), keys.expiries.get(key)) for key in own}
        return found

    def misplaced(self):
        """Keys and records in datastores that should not have them."""
        layout, found = self.map.layout, []
        for address, machine in self.machines.items():
            shards = layout.shards_at(next((one.id for one in self.map.nodes if one.address == address), ""))
            records = {RESERVED + shard.name.encode() for shard in shards}
            for key in machine.store.keys.values if machine.mover is not None else ():
                is_owned = not key.startswith(RESERVED) and any(self.keys_in(shard)(key) for shard in shards)
                if not (is_owned or key in records):
                    found.append(f"{address} still has {key!r}")
        return found


def described(world):
    lines = [str(world.map)]
    for address, one in world.machines.items():
        if one.mover is not None:
            lines.append(f"{address} version {one.mover.map.version} {one.mover.reports.get(one.mover.id)}")
    return "\n".join([*lines, runs.described(world)])
