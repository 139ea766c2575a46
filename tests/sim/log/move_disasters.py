"""The faults and the four assertions of disasters.py, during a change of the topology.

Each seed draws one to three datacenters, a change, its rate, and for each round of faults the state of the change in
which it begins. The logs are so small that they overflow. Clients write in the first datacenter.
"""

from collections import Counter
from copy import deepcopy
from random import Random

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters.fill_sources import PART_COSTS
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.status import status_of

from . import disasters, outages, runs
from .damages import replica_disks
from .disasters import DAMAGES, KEPT, Disaster
from .ledger import LISTS, Ledger, is_whole
from .move_runs import STATES
from .moves import MovingWorld, described

SHAPES = ((3, 1), (3, 1), (3, 1), (2, 1), (2, 2), (3, 2))
REMOTES = ((), (), (), ((1, 1),), ((1, 2),), ((2, 1),), ((1, 2), (1, 1)), ((2, 1), (1, 3)))
"""The racks and the nodes per rack of the first datacenter, and of the others."""
DATACENTERS = {
    ((1, 1), (1, 1)): 22,
    ((1, 1), (1, 2)): 16,
    ((1, 2), (1, 1)): 16,
    ((2, 1), (1, 1)): 16,
    ((1, 1), (2, 1)): 8,
    ((1, 1), (1, 1), (1, 1)): 10,
    ((3, 1), (1, 1)): 6,
    ((2, 1), (1, 2)): 3,
    ((2, 1), (1, 2), (1, 1)): 2,
    ((3, 1), (2, 1)): 1,
}
"""Clusters of several datacenters, with their share of the seeds. A run's time grows with the square of its nodes."""
LIST_KEYS = [b"{%d}%b" % (number, end) for number in range(LISTS) for end in (b"", b"a", b"b")]
RATES = (0, 50_000, 200_000)
FAULTS = (*disasters.LINKS, *DAMAGES, "clock", "rotten_entry", "interrupted_sync", "poison", "lost_for_good")


def changes_of(world):
    """Return the arguments of each change that this cluster allows, by name."""
    racks = sorted({(node.dc, node.rack) for node in world.map.nodes})
    own, first = [rack for rack in racks if rack[0] == "dc1"], world.members[0]
    changes = {
        "grow": {"add": own},
        "grow_one_rack": {"add": racks[-1:]},
        "replace": {"add": own[:1], "remove": [first.address]},
        "add_rack": {"add": [(racks[-1][0], "r9")]},
        "remove_rack": {"remove": ["/".join(own[-1])]},
        "add_datacenter": {"add": [("dc9", "r0"), ("dc9", "r0")]},
    }
    if len(world.map.layout.shards["dc1"]) > 1:
        changes["shrink"] = {"remove": [one.address for one in world.members if one.datacenter == "dc1"][1::2]}
    if len(own) == 1:
        del changes["remove_rack"]
    if racks != own:
        changes["remove_datacenter"] = {"remove": ["dc2"]}
    return changes


class MovingLedger(Ledger):
    def __init__(self, world):
        super().__init__(world)
        self._concurrent = {}  # by list: the facts up to its last concurrent write
        self.outdated = []  # the facts of nodes that had missed a switch
        self.removed = []  # the facts of nodes that the switch had removed

    def excuse_unnamed(self):
        """Call this when dc1 may have lost its log and its table. Both sides have written a key that has failed over
        and was then deleted here, and the manual gives up the side that no longer knows its write."""

        def is_unsent(fact):
            writer = self._world.writers.get(fact.key)
            stores = (one.store.keys.values for one in self.owners_of(fact.key) if one.datacenter == writer != "dc1")
            return not all(map(fact.holds_in, stores))

        self.excuse(lambda fact: fact.value is None and is_unsent(fact))

    def excuse_unheld(self, without=(), counts_remote=True):
        """During a pause, the nodes may already have decided on the switch, so both generations must hold a write.

        Another datacenter must supply a key that was written once. The merge rules may drop older writes of others."""
        world, current = self._world, self._world.map
        is_deciding = current.is_paused and any(one.stored.proposal for one in world.machines.values())
        for layout in (current.layout, current.next_layout) if is_deciding else (current.layout,):
            held = {name: [] for name in layout.shards}
            for name, shard in ((name, one) for name, own in layout.shards.items() for one in own):
                machines = [one for one in world.replicas_of(shard, layout) if one not in without]
                counts = is_whole if name == "dc1" else outages.is_filled
                held[name] += [(world.keys_in(shard), one.store.keys.values) for one in machines if counts(one, shard)]

            def is_unheld(fact, held=held):
                names = held if counts_remote and fact.is_written_once else ["dc1"]
                return not any(owns(fact.key) and fact.holds_in(one) for name in names for owns, one in held[name])

            self.excuse(is_unheld)

    def owners_of(self, key):
        world = self._world
        shards = (one for own in world.map.layout.shards.values() for one in own if world.keys_in(one)(key))
        return [machine for shard in shards for machine in world.replicas_of(shard)]

    def _taker(self, facts, value=None, **options):
        def take_and_compare(outcome, reply):
            take(outcome, reply)
            self._note_concurrent(value)

        take = super()._taker(facts, value, **options)
        return take_and_compare

    def _note_concurrent(self, element):
        """A failover or a restore lets two datacenters write a list.

        A write is concurrent if its datacenter is missing an element that another one, or a former owner, still has."""
        stores = {one: one.store.keys.values for one in self._world.machines.values()}
        for key in (key for key in LIST_KEYS if any(element in values.get(key, ()) for values in stores.values())):
            owners = {machine: machine.datacenter for machine in self.owners_of(key)}
            sides = [(owners.get(machine), set(values.get(key, ()))) for machine, values in stores.items()]
            own = [(name, held) for name, held in sides if element in held]
            if any(name != other and theirs - held for name, held in own for other, theirs in sides):
                self._concurrent[key] = [one for one in self.facts if key in (one.key, one.witness and one.witness.key)]

    def excuse_unmerged(self):
        """The manual gives up one side of such a list only if a log is missing writes. A catch-up then reports the
        conflict, or a leader sets the write aside. A write after a missed switch may be set aside too.

        A full sync from a removed node loses its source, so it keeps only the keys that it has copied."""
        saved = [one for one in self.lost(self.outdated) if one.key in self._world.saved]
        copied = [one for one in self.removed if one.key in self._world.saved]
        self.inexact.update(one.key[:3] for one in (*saved, *copied))
        self.excuse(saved.__contains__)
        for key in sorted(self._concurrent.keys() & (self._world.replaced | self._world.saved)):
            self.inexact.add(key[:3])
            self.excuse(self._concurrent[key].__contains__)

    def _final_values(self):
        self._world.shards = self._world.map.layout.shards["dc1"]
        return super()._final_values()


class MovingDisaster(Disaster):
    """`has_remote`: draw one of DATACENTERS, with logs that overflow within a second."""

    def __init__(self, seed, faults=FAULTS, has_remote=False):  # it makes another world than its base
        rng = Random(f"moving disaster {seed}")
        shape, remote, log_bytes = rng.choice(SHAPES), rng.choice(REMOTES), rng.choice((1500, 6000, 50_000))
        if has_remote:
            (shape, *remote), log_bytes = rng.choices(list(DATACENTERS), DATACENTERS.values())[0], min(log_bytes, 3000)
        limits = Limits(log_bytes=log_bytes, recent_bytes=rng.choice((500, 1200)), part_bytes=1024)
        self.world = MovingWorld(seed, *shape, limits=limits, remote=remote, delay_ms=20)
        self.rng, self.ledger = self.world.rng, MovingLedger(self.world)
        self.level, self.is_slow = rng.choice(("DC_QUORUM", "DC_QUORUM", "DC_QUORUM", "DC_ONE")), False
        self.faults = rng.sample(faults, rng.randint(1, min(5, len(faults))))
        name, self._change = rng.choice(list(changes_of(self.world).items()))
        self._rate, self._states = rng.choice(RATES), sorted(rng.choices(range(len(STATES)), k=3))
        self.events = [f"{shape} {remote} {name} rate={self._rate} {self.level} {log_bytes=}"]
        self.problems, self.declared, self.last_steps = [], [], []
        self._unmapped, self._replaced, self._restored, self._stops = set(), set(), set(), Counter()
        self._had_no_supplier = False
        self.has_struck = False  # whether a round of faults has begun during the change
        self.copies = {machine: [] for machine in self.world.machines.values()}
        self.has_wrong_clocks = self._is_over = self._has_chosen_leader = self._has_aborted = False
        self._kept_counts, self._kept, self._maps, self._wanted = Counter(), {}, {}, None
        self._given_up = {}

    def switch_off(self, machine):
        if machine.mover is not None:
            machine.kill()
        machine.stop_store()
        self._stops[machine] += 1

    def damage(self, machine, change):
        """The cluster map is one of the files in `data_dir`. If the latest one is lost at all members, the operator
        restores that file."""
        world, disks = self.world, machine.disks
        others = [one for one in world.members if one is not machine and one.stored.map == world.map]
        stored = machine.stored
        if change in map(DAMAGES.get, ("older_machine", "older_datastore", "power", "new_disk", "new_data_dir")):
            self._restored.add(machine.address)
        if change is DAMAGES["older_machine"]:
            at = self.rng.randrange(len(self.copies[machine]))
            (machine.store.keys, disks), stored = deepcopy(self.copies[machine][at]), self._maps[machine][at]
            change = lambda *_: machine.restore(disks)  # noqa: E731
        if change in (DAMAGES["new_disk"], DAMAGES["new_data_dir"]):
            change(self, machine)
            if machine.disks is not disks:
                stored = Stored()
                self._replaced.add(machine)
        if others or machine.stored.map != world.map:
            machine.stored = stored
        if machine.stored.map is None:
            self._unmapped.add(machine)
        super().damage(machine, change)
        if machine.datacenter == "dc1" and not all(one.table.size_bytes for one in replica_disks(machine).values()):
            self.ledger.excuse_unnamed()
        self._maps[machine].append(machine.stored)
        self._kept.pop(machine, None)

    def order(self, machine, call):
        machine.happen(machine.life, lambda: machine.node and [call(one) for one in machine.node.replicas.values()])

    def _next_write(self, machine):
        """The manual lists the loss of the writes at a removed node that has returned on another disk."""

        def take_by_map(outcome, reply):
            count = len(self.ledger.facts)
            take(outcome, reply)
            new = self.ledger.facts[count:]
            if machine.address in self._restored and machine not in self.world.members:
                self.ledger.excuse(lambda fact: fact in new)
                self.ledger.removed += new
            known, current = machine.stored.map, self.world.map
            if (known.generation if known else 0) < current.generation or (current.is_paused and not known):
                self.ledger.outdated += new
            # Another datacenter has a deletion at the time of its reply if it has failed over.
            witnesses = [one.witness for one in new if one.witness]
            held = (own for one in witnesses for own in missing if one.holds_in(own.store.keys.values))
            if any(held) or any(one.datacenter == "dc1" for one in missing):
                self.ledger.excuse(lambda fact: fact in new and fact.value is None)

        old = list(self.ledger.facts)
        request, take = self.ledger.next_write()
        # After a wrong clock, a deletion can lose to a concurrent write, which its datacenter was still missing.
        deleted = [fact for fact in old if fact not in self.ledger.facts] if len(old) > len(self.ledger.facts) else ()
        deleted = deleted if "clock" in self.faults else ()
        owners = ((fact, one) for fact in deleted for one in self.ledger.owners_of(fact.key))
        missing = [one for fact, one in owners if not fact.holds_in(one.store.keys.values)]
        return request, take_by_map

    def _watch(self):
        """No client writes the kept keys. So while the cluster must have them, no owner may delete one."""
        world, current = self.world, self.world.map
        if KEPT.isdisjoint(fact.key for fact in self.ledger.excused):
            for machine in world.members:
                owns = [world.keys_in(shard) for shard in current.layout.shards_at(current.ids[machine.address])]
                found = {key for one in owns for key in filter(one, KEPT.intersection(machine.store.keys.values))}
                if (known := machine.stored.map) and known.generation < current.generation:  # it may restart a copy
                    former = known.layout.ranges_of(machine.stored.id)
                    found = set(filter(machine.keys_in(Shard("", (), former)), found))
                deleted = self._kept.get(machine, set()).difference(machine.store.keys.values)
                given_up = self._given_up.get(machine, set())
                self._given_up[machine] = given_up - deleted
                if gone := [key for key in deleted - given_up if any(one(key) for one in owns)]:
                    self.problems.append(f"{machine.member} has deleted keys that the cluster has: {gone}")
                self._kept[machine] = found
            world.at(100_000, self._watch)

    def _current_shards(self):
        return [shard for shards in self.world.map.layout.shards.values() for shard in shards]

    def _begin(self, name, machines):
        world, names = self.world, [one.name for one in self.world.machines.values()]
        if name in ("partition", "one_way", "partial"):
            others = [one for one in names if one != machines[0].name]
            others = [self.rng.choice(others)] if name == "partial" else others
            return runs.partition(world, [machines[0].name], others, is_one_way=name == "one_way")
        if name == "lost_for_good":
            return self._lose(machines)
        return super()._begin(name, machines)

    def _lose(self, machines):
        """The operator runs `recover --lost` at one node, and later starts new machines in their places."""
        world = self.world
        for machine in machines:
            self.switch_off(machine)
        world.run(1)
        others = [one for one in world.members if one.mover is not None]
        if others and len(others) + len(set(machines) & set(world.members)) == len(world.members):
            self.declared += machines
            self.ledger.excuse_unheld(without=self.declared)
            mover, self._has_aborted = others[0].mover, True
            dead = [mover.map.ids[one.address] for one in machines if one.address in mover.map.ids]
            if dead and status_of(mover)["state"] != "stable":
                others[0].happen(others[0].life, mover.declare_lost, dead)
            for machine in others:
                self.order(machine, lambda replica: replica.decide([one.member for one in machines]))

        def end():
            for machine in machines:
                self.damage(machine, DAMAGES["new_disk"])
                self.switch_on(machine)
            world.run(1)

        return end

    def _lead_up(self):
        world = self.world
        for machine in world.machines.values():
            self._maps.setdefault(machine, []).append(machine.stored)
        super()._lead_up()
        if self._wanted is None:
            self._wanted = world.change(**self._change, rate=self._rate)
            for machine in world.machines.values():
                self._maps.setdefault(machine, [Stored()])
                self.copies.setdefault(machine, [(machine.store.snapshot(), {})])
        name, watched = list(STATES)[self._states.pop(0)], self.rng.choice(list(world.machines.values()))
        world.run(4, lambda: (watched.mover and STATES[name](watched.mover)) or world.has_changed(), every_us=0)
        self.has_struck |= not world.has_changed()
        self.note("waited for", name, "at", watched.address, "until version", world.map.version)
        world.shards = world.map.layout.shards["dc1"]
        return list(world.machines.values())

    def _refounded(self):
        for shard in self._current_shards():
            machines, anew = self.world.replicas_of(shard), self._unmapped | self._replaced
            replicas = [one.node and one.node.replicas.get(shard.name) for one in machines if one in anew]
            if len(replicas) == len(machines) and all(replicas) and any("cluster" in one.trouble for one in replicas):
                yield shard, machines

    def _operate(self):
        """Take the first choice that `recover` offers. Clients write in dc1, so other datacenters give way to it."""
        if any(status_of(one.mover)["last_copies"] for one in self.world.machines.values() if one.mover):
            self.note("the operator accepts the loss")
            self.ledger.excuse_unheld(self.declared)  # the keys that only a removed datacenter still has
            for machine in self.world.machines.values():
                self.order(machine, lambda replica: replica.accept_loss())
        for machine in sorted(self.world.machines.values(), key=lambda one: one.datacenter == "dc1"):
            for replica in machine.node.replicas.values() if machine.node else ():
                is_unknown = machine in self._unmapped  # nothing shows whose keys they are
                if "FLUSHALL" in replica.trouble and (is_unknown or disasters.predates_empty_start(machine, replica)):
                    self.note("the operator empties", machine.member)
                    self.switch_off(machine)
                    self.damage(machine, DAMAGES["empty_datastore"])
                    self.switch_on(machine)
                    return
                if (stuck := replica.remote_diagnosis()) and stuck.choices and stuck.choices[-1].leader:
                    choice = next((one for one in stuck.choices if one.leader.endswith("@dc1")), stuck.choices[-1])
                    if not choice.leader.endswith("@dc1") and self._waits_for_dc1():
                        continue
                    self.note("the operator chooses", choice, "because", stuck.reason)
                    self._has_chosen_leader = True
                    # The choice gives up the writes that have failed over, and may replace those of an unfinished sync.
                    unfinished = self.world.replicas_of(replica.shard) if PART_COSTS in choice.gives_up else []
                    self.ledger.excuse_unheld([*self.declared, *unfinished], counts_remote=False)
                    machine.happen(machine.life, machine.node.decide, Decide((), choice.leader, False))
                    return
                if (stuck := replica.diagnosis()) and stuck.choices and stuck.choices[0].leader and replica.trouble:
                    self.note("the operator chooses", stuck.choices[0])
                    self._has_chosen_leader = True
                    self._give_up_behind(stuck.choices[0].leader, replica.shard)
                    machine.happen(machine.life, replica.decide, (), stuck.choices[0].leader)
                    return

    def _give_up_behind(self, member, shard):
        """`recover` has said that this choice gives up the keys that the leader is missing. So a replica without a
        whole copy may delete them once. They must still return from the other datacenters."""
        machines = [one for one in self.world.machines.values() if one.member in shard.members and one.node]
        held = {key for one in machines if one.member == member for key in one.store.keys.values}
        for machine in (one for one in machines if not is_whole(one, shard)):
            self._given_up[machine] = set(filter(self.world.keys_in(shard), self._kept.get(machine, set()) - held))

    def _waits_for_dc1(self):
        """Whether some shard offers dc1 as a choice, or is about to. Any other choice would give up writes of dc1."""
        replicas = (own for one in self.world.machines.values() if one.node for own in one.node.replicas.values())
        exchanges = filter(None, (getattr(one.role, "exchange", None) for one in replicas))
        return any(source.remote.datacenter == "dc1" for one in exchanges for source in one.catch_up._blocked)

    def _judge(self):
        world = self.world
        world.shards = world.map.layout.shards["dc1"][:1]  # `contents` covers all
        # A node that returns on another disk after its removal deletes nothing.
        gone = self._restored - {one.address for one in world.members}
        self.problems += [one for one in world.misplaced() if one.split()[0] not in gone]
        world.machines = {one.address: one for one in world.members}  # the others run no log
        self.ledger.excuse_unmerged()
        super()._judge()
        if world.map.nodes != self._wanted.target and not self._has_aborted:
            self.problems.append(f"the change has ended with {world.map}")

    def go(self):
        super().go()
        if self.problems and not self.world.is_settled():
            self.problems[0] += "\n" + described(self.world).removesuffix(runs.described(self.world))
        return self
