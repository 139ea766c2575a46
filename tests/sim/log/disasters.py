"""Runs in which any number of replicas lose disks, datastores, power and the time, without waiting for a recovery.

Each seed draws a layout, limits, a link speed and a subset of the faults. When the faults end, an operator does what
`recover` offers. The run then asserts:

    survival   every acknowledged write is there, unless a fault left no whole replica with it (ledger.py), and no
               replica deletes a key that the cluster still has
    progress   all replicas are equal and in sync within a bound
    honesty    no write is lost without an unclean election, and no value is wrong
    bounds     the logs, the tables of changed keys and the queues are within their limits; a large value is sent once
               and causes no election; a request hangs at most one datastore
"""

import traceback
from collections import Counter
from random import Random

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.stored_state import record_in

from . import runs
from .damages import DAMAGES, empty_datastore, flipped_entry, lost_position, new_disk, replica_disks
from .ledger import Ledger, is_whole
from .world import World

KEPT = frozenset(b"kept%d" % number for number in range(24))
SETTLE_S = 40
THINK_MS, BURST = 180, 12
LARGE_BYTES, SLOW_BYTES_PER_S = 150_000, 200_000
LINKS = ("kill", "term", "pause", "store_pause", "store_hangup", "disk_full", "partition", "one_way", "partial")


# ---- faults beside the damages: each begins, and returns what ends it


def _can_supply(machine, shard):
    if machine.node is None or shard.name not in machine.node.replicas:
        return is_whole(machine, shard)
    status = machine.node.replicas[shard.name].status()
    return is_whole(machine, shard) and not (status.is_dirty or status.sync or status.unmerged)


def _clock_ahead(run, machines):
    """The contract gives up keys with deadlines only if the clocks of all reachable replicas were ahead."""
    for machine in machines:
        machine.clock_offset_us = 120_000_000
        machine.store.execute([b"SCAN", b"0"], machine.wall_us() // 1000)  # Redis expires keys in the background
    ahead = {one.member for one in run.world.machines.values() if one.clock_offset_us}
    run.has_wrong_clocks |= any(2 * len(ahead & set(one.members)) >= len(one.members) for one in run.world.shards)
    run.ledger.excuse_unheld(without=run.declared)
    run.world.run(0.11)  # no node can notice a step that is undone before it has read its clock

    def end():
        for machine in machines:
            machine.clock_offset_us = 0

    return end


def _rotten_entry(run, machines):
    """While the node runs, and another one is away."""
    end = runs.FAULTS["kill"](run.world, machines[0])
    run.world.run(0.5)
    flipped_entry(run, run.world.leader_of(run.world.shards[0]) or machines[0])
    return end


def _kill_after_entry(run, machines):
    """As a leader, it dies when it has sent a transaction to its followers."""
    world, machine = run.world, machines[0]
    leader = world.leader_of(world.shards[0])
    machine = leader if leader in machines else machine
    logs = [replica.copy.log for replica in machine.node.replicas.values()]
    before = [log.last for log in logs]
    request, take = run.ledger.next_write("both")
    runs.send(machine, request, run.level, take)
    world.run(0.5, lambda: [log.last for log in logs] != before, every_us=0)
    world.run(0.0001)
    return runs.FAULTS["kill"](world, machine)


def _interrupted_sync(run, machines):
    """The first machine syncs, and the second fails when the first pages have arrived."""
    world, counts = run.world, run.world.counts
    run.switch_off(machines[0])
    world.run(0.01)
    run.damage(machines[0], run.rng.choice((empty_datastore, lost_position)))
    run.switch_on(machines[0])
    least = counts["log_synced_keys"] + run.rng.randrange(1, 30)
    world.run(1, lambda: counts["log_synced_keys"] >= least, every_us=0)
    name = run.rng.choice(("kill", "kill", "pause", "partition", "store_kill"))
    return runs.FAULTS[name](world, machines[1]) if machines[1:] else lambda: None


def _late_renewal(run, machines):
    """A key expires before the machine has applied its renewal. The datastore then returns to any of the transactions
    that have dealt with that, and the log may lose its end."""
    world, machine, key = run.world, machines[0], b"{renewed%d}" % len(run.events)
    asked = world.leader_of(world.shards[0]) or machine
    run.ledger.keep(key, key)  # a valid value; the replicas must agree on whether it has expired
    runs.send(asked, (b"SET", key, key, b"PX", b"100"), "DC_QUORUM", lambda *_: None)
    world.run(0.03)
    resume = runs.FAULTS["pause"](world, machine)
    runs.send(asked, (b"PERSIST", key), "DC_QUORUM", lambda *_: None)
    world.run(0.12)
    states = machine.store.states = [machine.store.snapshot()]
    resume()
    world.run(0.03)
    run.switch_off(machine)
    world.run(0.01)
    machine.store.states = None
    for disk in replica_disks(machine).values() if run.rng.random() < 0.4 else ():
        machine.has_crashed, entries = True, disk.logs["entries"]
        entries.truncate(max(entries.last - run.rng.randint(1, 4), entries.first - 1))
    run.damage(machine, lambda *_: setattr(machine.store, "keys", run.rng.choice(states)))
    return lambda: run.switch_on(machine)


def _poison(run, machines):
    tag = b"{poison%d}" % len(run.events)
    runs.send(machines[0], (b"SUNIONSTORE", tag, tag + b"x"), run.level, lambda *_: None)
    return lambda: None


def _lost_for_good(run, machines):
    """The operator declares them lost. They return as new machines, or against the rules with their old disks.

    A majority on old disks cannot tell that decision from a power failure until it meets a survivor. So the operator
    starts old disks that form a majority only when the other faults have ended.
    """
    for machine in machines:
        run.switch_off(machine)
    run.world.run(1)
    if others := [one for one in run.world.machines.values() if one.node is not None]:
        run.ledger.excuse_unheld(without=machines)
        run.declared += machines
        for machine in others:
            run.order(machine, lambda replica: replica.decide([one.member for one in machines]))

    def start(machine):
        run.switch_on(machine)
        run.world.run(1)  # until it has met the others, it may take writes that the operator has given up

    def end():
        old = set()
        for machine in machines:
            if run.rng.random() < 0.7:
                run.damage(machine, new_disk)
            else:
                old.add(machine.member)
            is_majority = any(len(old.intersection(one.members)) >= one.majority for one in run.world.shards)
            if others and is_majority and machine.member in old:
                run.last_steps.append(lambda machine=machine: start(machine))
            else:
                start(machine)

    return end


OTHERS = {
    "clock": _clock_ahead,
    "rotten_entry": _rotten_entry,
    "kill_after_entry": _kill_after_entry,
    "interrupted_sync": _interrupted_sync,
    "late_renewal": _late_renewal,
    "poison": _poison,
    "lost_for_good": _lost_for_good,
}
FAULTS = (*LINKS, *DAMAGES, *OTHERS)


def predates_empty_start(machine, replica):
    """The node leaves such a snapshot alone, because it may be the only copy of the former keys."""
    record = record_in(machine.store.keys.values.get(RESERVED + replica.shard.name.encode()))
    ballot, terms = replica.copy.ballot, replica.copy.log.terms
    return record and (0 < record.log_id != ballot.log_id or ballot.has_lost(record, terms))


class Disaster:
    """`faults`: draw only among these."""

    def __init__(self, seed, faults=FAULTS):
        rng = Random(f"disaster {seed}")
        racks, nodes_per_rack = rng.choice([(3, 1)] * 12 + [(2, 1), (2, 1), (5, 1), (3, 2)])
        log_bytes = rng.choice((1500, 6000, 1 << 30))
        limits = Limits(log_bytes=log_bytes, recent_bytes=rng.choice((500, 1200)), part_bytes=1024)
        limits = limits._replace(history_bytes=1000) if seed % 2 else limits
        self.world = World(seed, racks, nodes_per_rack, limits)
        self.rng, self.ledger = self.world.rng, Ledger(self.world)
        self.level = rng.choice(("DC_QUORUM", "DC_QUORUM", "DC_QUORUM", "DC_ONE"))
        self.faults = rng.sample(faults, rng.randint(min(2, len(faults)), min(6, len(faults))))
        self.is_slow = rng.random() < 0.15
        self.events, self.problems = [f"{racks}x{nodes_per_rack} {self.level} {log_bytes=} {self.is_slow=}"], []
        self.copies = {machine: [] for machine in self.world.machines.values()}
        self.declared, self.last_steps = [], []
        self.has_wrong_clocks = self._is_over = self._has_chosen_leader = self._had_no_supplier = False
        self._kept_counts, self._stops = Counter(), Counter()

    def note(self, *words):
        self.events.append(" ".join(map(str, (f"{self.world.now_us / 1e6:.3f}", *words))))

    def switch_off(self, machine):
        if machine.node is not None:
            machine.kill()
        machine.stop_store()
        self._stops[machine] += 1

    def switch_on(self, machine):
        """A datastore may load its files for longer than its node needs to start."""
        machine.is_store_up = self.rng.random() < 0.7
        machine.start()
        if not machine.is_store_up:
            self.world.at(self.rng.choice((30_000, 700_000)), self._finish_loading, machine, self._stops[machine])

    def _finish_loading(self, machine, stops):
        if stops == self._stops[machine]:
            machine.start_store()

    def damage(self, machine, change):
        change(self, machine)
        self._kept_counts[machine] = 0
        self.ledger.excuse_unheld(without=self.declared)
        self.copies[machine].append((machine.store.snapshot(), machine.files()))

    def order(self, machine, call):
        machine.happen(machine._life, lambda: [call(replica) for replica in machine.node.replicas.values()])

    def _client(self, machine):
        def done(outcome, reply):
            take(outcome, reply)
            self.world.at(self.rng.expovariate(1 / THINK_MS) * 1000, self._client, machine)

        if not self._is_over:
            request, take = self._next_write(machine)
            runs.send(machine, request, self.level, done)

    def _next_write(self, _machine):
        return self.ledger.next_write()

    def _count(self, name, amount=1):
        """A sync takes only milliseconds here, so it gets a burst of writes to race with."""
        self.world.counts[name] += amount
        for delay_us in range(0, 20_000, 250) if name == "log_elections" and "clock" in self.faults else ():
            self.world.at(delay_us, self._note_suppliers)  # a leader may decide within a millisecond
        for _ in range(BURST) if name == "log_full_syncs" and not self._is_over else ():
            self.world.at(self.rng.randrange(BURST * 700), self._write_once)

    def _write_once(self):
        if leader := self.world.leader_of(self.world.shards[0]):
            request, take = self.ledger.next_write(self.rng.choice(("both", "both", "push", "rename")))
            runs.send(leader, request, self.level, take)

    def _watch(self):
        """No client writes the kept keys. So while the cluster must have them, no replica may delete one."""
        if KEPT.isdisjoint(fact.key for fact in self.ledger.excused):
            for machine in self.world.machines.values():
                count = len(KEPT.intersection(machine.store.keys.values))
                if count < self._kept_counts[machine]:
                    self.problems.append(f"{machine.member} has deleted keys that the cluster has")
                self._kept_counts[machine] = count
            self.world.at(30_000, self._watch)

    def _watch_suppliers(self):
        self._note_suppliers()
        self.world.at(5000, self._watch_suppliers)

    def _current_shards(self):
        return self.world.shards

    def _note_suppliers(self):
        """A leader whose clock was ahead must report a possible loss if no other replica is whole, or if it has keys
        that it cannot take from another one, because it has written them meanwhile."""
        world = self.world
        nodes = (one.node for one in world.machines.values() if one.node)
        if not any(replica.copy.expired_ms for node in nodes for replica in node.replicas.values()):
            return  # finding the leaders is slow
        for shard in self._current_shards():
            if (leader := world.leader_of(shard)) and (own := leader.node.replicas[shard.name].copy).expired_ms:
                others = (one for one in world.machines.values() if one.member in shard.members and one is not leader)
                self._had_no_supplier |= not any(_can_supply(one, shard) for one in others)
                self._had_no_supplier |= bool(own.dirty or own.ballot.unmerged_from)

    def _begin(self, name, machines):
        return OTHERS[name](self, machines) if name in OTHERS else runs.FAULTS[name](self.world, *machines)

    def _lead_up(self):
        """Take the copies that a fault may restore, and return the machines that it may hit."""
        for machine in self.world.machines.values():
            self.copies[machine].append((machine.store.snapshot(), machine.files()))
        self.world.run(self.rng.choice((0.1, 0.4)))
        return list(self.world.machines.values())

    def _round(self):
        world, rng, free, ends = self.world, self.rng, self._lead_up(), []
        while free and (not ends or rng.random() < 0.5):
            name = rng.choice(self.faults)
            count = 1 if name in LINKS else rng.choice((1, 1, 2, 2, len(free)))
            machines = [free.pop(rng.randrange(len(free))) for _ in range(min(count, len(free)))]
            self.note(name, *(one.member for one in machines))
            if name in DAMAGES:
                for machine in machines:
                    self.switch_off(machine)
                world.run(0.01)  # replies that were on their way arrive
                for machine in machines:
                    self.damage(machine, DAMAGES[name])
                    ends.append((machine.member, lambda machine=machine: self.switch_on(machine)))
            else:
                ends.append((name, self._begin(name, machines)))
            world.run(rng.choice((0.0, 0.05, 0.8)))
        rng.shuffle(ends)
        for name, end in ends:
            world.run(rng.choice((0.0, 0.05, 0.7, 2.5)))
            self.note("end of", name)
            end()
        while self.last_steps:
            world.run(1)  # the machines that have returned meet the survivors
            self.last_steps.pop(0)()
        world.run(rng.choice((0.07, 0.1, 0.13, 0.3, 1.0)))

    def _refounded(self):
        """Return the shards that may have two logs, each with its machines."""
        return [(shard, [self.world.machines[one] for one in shard.members]) for shard in self.world.shards]

    def _empties_other_cluster(self):
        """All disks were new once, and a copy of the earlier cluster has returned."""
        for shard, machines in self._refounded():
            ids = [one.node.replicas[shard.name].copy.ballot.log_id for one in machines]
            if len(set(ids) - {0}) > 1 and "older_machine" in self.faults:
                assert any("cluster" in one.node.replicas[shard.name].trouble for one in machines)
                rarest = min(filter(None, ids), key=ids.count)
                for machine in (one for one, own in zip(machines, ids, strict=True) if own == rarest):
                    self.switch_off(machine)
                    self.damage(machine, new_disk)
                    self.switch_on(machine)
                self.ledger.excuse(lambda _, is_written=machines[0].datacenter == "dc1": is_written)
                return True
        return False

    def _operate(self):
        """Take the first choice that `recover` offers. All machines are running, so it names a leader."""
        for machine in self.world.machines.values():
            for replica in machine.node.replicas.values():
                if predates_empty_start(machine, replica) and "FLUSHALL" in replica.trouble:
                    self.note("the operator empties", machine.member)
                    self.switch_off(machine)
                    self.damage(machine, empty_datastore)
                    self.switch_on(machine)
                    return
                if (stuck := replica.diagnosis()) and stuck.choices and stuck.choices[0].leader and replica.trouble:
                    self.note("the operator chooses", stuck.choices[0])
                    self._has_chosen_leader = True
                    machine.happen(machine._life, replica.decide, (), stuck.choices[0].leader)
                    return

    def _send_large_value(self):
        world, machine = self.world, self.rng.choice(list(self.world.machines.values()))
        elections, sent_bytes, value = world.counts["log_elections"], world.local_bytes, b"x" * LARGE_BYTES
        reply = runs.ask(machine, "SET", "large", value.decode(), level="DC_QUORUM")
        world.run(SETTLE_S, world.is_settled)
        copies = (world.local_bytes - sent_bytes) / LARGE_BYTES
        if reply != b"OK" or world.counts["log_elections"] > elections or copies > 1.3 * len(world.machines):
            self.problems.append(f"a large value got {reply} after it was sent {copies:.1f} times: {world.counts}")
        runs.ask(machine, "DEL", "large", level="DC_QUORUM")

    def _check_bounds(self):
        world = self.world
        for machine in world.machines.values():
            for disk in replica_disks(machine).values():
                if sum(len(record) for record, _ in disk.logs["entries"].items[:-1]) > world.limits.log_bytes:
                    self.problems.append(f"the log of {machine.member} exceeds its limit")
                if disk.table.size_bytes > 2 * world.limits.log_bytes:  # it starts anew before the next entries
                    self.problems.append(f"the table of changed keys of {machine.member} exceeds its limit")
            if machine.node._env.bulk.queues:
                self.problems.append(f"{machine.member} still queues large messages")
        hung = Counter(poison for machine in world.machines.values() for poison in machine.poisons)
        if self.faults == ["poison"] and hung and max(hung.values()) > 1:
            self.problems.append(f"one request has hung several datastores: {hung}")

    def _judge(self):
        world, ledger, is_quorum = self.world, self.ledger, self.level == "DC_QUORUM"
        self.problems += runs.differences(world)
        self.problems += ledger.wrong_values(is_exact=is_quorum and not self._has_chosen_leader)
        ledger.excuse(lambda fact: fact.can_expire and (self.has_wrong_clocks or world.counts["accepted expiries"]))
        owed = [fact for fact in ledger.facts if is_quorum or fact.key in KEPT]
        self.problems += [f"a write is lost: {fact!r:.100}" for fact in ledger.lost(owed)[:3]]
        gone = [fact for fact in ledger.lost(ledger.excused) if fact.key in KEPT]
        is_known = not {"new_disk", "new_data_dir", "lost_for_good", "damaged_file"} & set(self.faults)
        if gone and is_known and not world.counts["log_unclean_elections"]:
            self.problems.append(f"{len(gone)} keys are lost without an unclean election")
        replicas = (replica for machine in world.machines.values() for replica in machine.node.replicas.values())
        may_have_lost = world.counts["log_unclean_elections"] or "older_machine" in self.faults or self.declared
        may_have_lost = may_have_lost or (not is_quorum and world.counts["log_incomplete_merges"])
        may_have_lost = may_have_lost or (self.has_wrong_clocks and world.counts["accepted expiries"])
        may_have_lost = may_have_lost or self._had_no_supplier
        if any(one.copy.ballot.has_lost_writes for one in replicas) and not may_have_lost:
            self.problems.append("lost writes are reported without a cause that the manual names")

    def go(self):
        world = self.world
        world.local_bytes_per_s = SLOW_BYTES_PER_S * self.is_slow
        world.start()
        runs.settle(world)
        machines = list(world.machines.values())
        if self.is_slow and len(machines) <= 3:
            self._send_large_value()
        for key in sorted(KEPT):
            runs.send(machines[0], (b"SET", key, key), "DC_QUORUM", self.ledger.keep(key, key))
        assert world.run(SETTLE_S, lambda: len(self.ledger.facts) == len(KEPT))
        for machine in machines:
            machine.count = self._count
        for machine in [one for one in machines if one.datacenter == "dc1"][:3]:
            self._client(machine)
        self._watch()
        if "clock" in self.faults:
            self._watch_suppliers()
        for _ in range(3):
            self._round()
        self._is_over = True
        for _ in range(SETTLE_S):
            world.run(0.3)
            if world.run(0.7, world.is_settled) and not world.has_paused_store:
                world.run(2.3)  # a node may yet notice its damaged datastore, and then need the operator
                if world.run(SETTLE_S, world.is_settled) and not world.has_paused_store:
                    break
            if not self._empties_other_cluster():
                self._operate()
        else:
            self.problems.append(f"the replicas do not recover:\n{runs.described(world)}")
            return self
        self._judge()
        self._check_bounds()
        return self


def problems_of(seed, faults=FAULTS):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = Disaster(seed, faults)
    try:
        run.go()
    except Exception:  # an invariant of the product
        run.problems.append(traceback.format_exc(-3))
    return [*run.problems[:3], *run.events] if run.problems else []
