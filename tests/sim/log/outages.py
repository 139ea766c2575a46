"""Runs in which datacenters of unequal shapes are partitioned, lost, replaced and restored, with logs that overflow.

Each seed draws one to three datacenters, limits, a link and a subset of the faults. When the faults end, an operator
does what `recover` offers. The run then asserts:

    survival   a key whose writes were not concurrent has its last acknowledged value, unless a fault left no whole
               replica with that value, or the operator has given it up; survival.py has the exact rules
    progress   all racks of all datacenters are equal within a bound, and so are the survivors of a lost datacenter
    honesty    whenever the shards report nothing for longer than a merge takes, the racks are equal; a datacenter that
               began empty serves no client before it has all keys
    bounds     the logs, the tables of changed keys and the merge history are within their limits

To add a fault, add a function to FAULTS. To run on another kind of world, override `Outage.new_world`. A run looks up
the machines and shards of its world whenever it needs them, so they may change.
"""

import itertools
import traceback
from random import Random

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Contents, Decide
from dynomite_mp.replication.datacenters.catch_up import FILL
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.stored_state import record_in
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.kit.operations import Outcome, Transaction

from . import runs
from .datacenters import REMOTE_FAULTS, WRITES, datacenter_of, differ
from .disasters import DAMAGES
from .survival import Key
from .world import Link, World

SHAPES = [(1, 1)] * 6 + [(1, 2), (1, 2), (1, 3), (2, 1), (3, 1), (3, 1)]
MACHINES_MOST = 6
SETTLE_S, QUIET_S = 60, 1.3
KEYS, SHARED_KEYS = 24, 2
THINK_MS = 350


def _changed(key, rng, unique):
    """Return a write, and the value after it."""
    value, kind = key.values[-1], key.name[:1]
    if value is not None and rng.random() < 0.25:
        return (b"DEL", key.name), None
    if kind == b"n":
        return (b"INCRBY", key.name, b"%d" % unique), b"%d" % (int(value or 0) + unique)
    if kind == b"l":
        return (b"RPUSH", key.name, b"%d" % unique), [*(value or ()), b"%d" % unique]
    if unique % 2:  # another datacenter cannot always repeat a write of several keys
        source = b"{%b}new" % key.name
        return Transaction(((b"SET", source, b"%d" % unique), (b"RENAME", source, key.name))), b"%d" % unique
    return (b"SET", key.name, b"%d" % unique), b"%d" % unique


# ---- faults: each begins, and returns what ends it


def _plain(name):
    return lambda run, machine: REMOTE_FAULTS[name](run.world, machine)


def _outage(run, machine):
    """Both sides write until the logs overflow."""
    end = REMOTE_FAULTS["datacenter"](run.world, machine)
    run.world.run(2.1)  # until then, leaders keep the entries that they send in memory
    run.burst(count=run.rng.choice((30, 60)))
    run.world.run(run.rng.choice((1.2, 2)))
    return end


def _damaged(name, *, is_datacenter=False, is_noticed=True):
    def begin(run, machine):
        machines = run.datacenter(machine) if is_datacenter else [machine]
        run.damage(machines, DAMAGES[name])
        for disk in (disk for one in machines for disk in one.disks.values()):
            disk.is_copy &= is_noticed
        if not is_noticed:
            run.note_rollback(machine.datacenter)

        def end():
            run.switch_on(machines)
            run.burst(count=20)  # a catch-up is short, so it gets writes to race with

        return end

    return begin


def _lost_datacenter(run, machine):
    """Its last writes reach only one other datacenter."""
    world, machines = run.world, run.datacenter(machine)
    heal = REMOTE_FAULTS["two_datacenters"](world, machine)
    run.burst([machine], 8)
    world.run(0.3)
    run.damage(machines, DAMAGES["new_disk"])
    heal()
    if run.is_only_fault:
        run.settle([one for one in world.shards_by_datacenter if one != machine.datacenter])
    return lambda: run.switch_on(machines)


def _interrupted(run, machine):
    """A catch-up has taken its first values when a machine fails."""
    world, counts = run.world, run.world.counts
    run.rng.choice((_outage, _damaged("new_disk", is_datacenter=True)))(run, machine)()
    least = counts["log_synced_keys"] + run.rng.randrange(1, 12)
    run.burst()
    world.run(3, lambda: counts["log_synced_keys"] >= least)
    others = [one for one in world.machines.values() if one.node is not None]
    name = run.rng.choice(("kill", "store_kill", "datacenter", "new_disk"))
    return FAULTS[name](run, run.rng.choice(others))


FAULTS = {
    **{name: _plain(name) for name in ("kill", "term", "pause", "store_kill", "partition", "stall", "disk_full")},
    **{name: _plain(name) for name in ("datacenter", "two_datacenters")},
    **{name: _damaged(name) for name in ("new_disk", "empty_datastore", "older_datastore", "power", "flipped_entry")},
    "lost_logs": _damaged("new_data_dir", is_datacenter=True),
    "outage": _outage,
    "replaced": _damaged("new_disk", is_datacenter=True),
    "restored": _damaged("older_machine", is_datacenter=True),
    "rolled_back": _damaged("older_machine", is_datacenter=True, is_noticed=False),
    "lost_datacenter": _lost_datacenter,
    "interrupted": _interrupted,
}
BETWEEN = ("datacenter", "two_datacenters", "outage", "replaced", "restored", "rolled_back", "lost_datacenter")
"""Each seed with several datacenters has one of these."""


class Outage:
    """`faults`: draw only among these. `count`: so many datacenters."""

    def __init__(self, seed, faults=tuple(FAULTS), count=0):
        rng = Random(f"outage {seed}")
        count, shapes = count or rng.choice((1, *[2] * 9, *[3] * 10)), [(MACHINES_MOST, 2)]
        while sum(racks * nodes for racks, nodes in shapes) > MACHINES_MOST:
            shapes = [rng.choice(SHAPES) for _ in range(count)] if count > 1 else [(3, 1)]
        log_bytes, history_bytes = rng.choice((4000, 4000, 9000, 1 << 30)), rng.choice((3000, 1 << 20))
        limits = Limits(log_bytes=log_bytes, recent_bytes=rng.choice((1500, 1 << 20)), history_bytes=history_bytes)
        self.world = self.new_world(seed, shapes, limits)
        self.world.link = rng.choice((Link(), Link(), Link(jitter_ms=30, loss=0.02), Link(bytes_per_s=300_000)))
        self.rng = self.world.rng
        remote = [one for one in faults if one in (*BETWEEN, "interrupted")]
        faults = [one for one in faults if count > 1 or one not in remote]
        self.faults = rng.sample(faults, rng.randint(1, min(4, len(faults))))
        self.faults += rng.sample(remote, 1) if count > 1 and remote else []
        self.events, self.problems = [f"{shapes} {log_bytes=} {limits.recent_bytes=} {history_bytes=}"], []
        self.keys = [Key(b"%c%d" % (b"nls"[number % 3], number), [None]) for number in range(KEYS)]
        self.copies = {}
        self.is_only_fault = False
        self._kinds = ["counter", *rng.sample(sorted(WRITES), 2)]
        self._uniques = itertools.count(1)
        self._is_paused, self._asking = False, 0

    def new_world(self, seed, shapes, limits):
        return World(seed, *shapes[0], limits, remote=shapes[1:], delay_ms=40)

    def note(self, *words):
        self.events.append(" ".join(map(str, (f"{self.world.now_us / 1e6:.3f}", *words))))

    def datacenter(self, machine):
        return [self.world.machines[one] for one in datacenter_of(self.world, machine)]

    def exchanges(self, datacenters=None):
        """Return that of each shard's leader, or None."""
        by_datacenter = self.world.shards_by_datacenter
        shards = [shard for name in datacenters or by_datacenter for shard in by_datacenter[name]]
        leaders = ((self.world.leader_of(shard), shard) for shard in shards)
        return [leader and leader.node.replicas[shard.name].role.exchange for leader, shard in leaders]

    # ---- clients

    def _holders(self, key):
        world = self.world
        shards = (own[world.shard_index(key.name, name)] for name, own in world.shards_by_datacenter.items())
        return [(world.machines[member], shard) for shard in shards for member in shard.members]

    def _write(self, machine, then=lambda: None):
        key, unique = self.rng.choice(self.keys), next(self._uniques)
        is_free = key.is_judged and not key.is_busy and key.least == len(key.values) - 1 and self.rng.random() < 0.7
        if is_free and all(one.store.keys.values.get(key.name) == key.values[-1] for one, _ in self._holders(key)):
            words, value = _changed(key, self.rng, unique)
            key.begin_write(value)
        else:
            kind, key = self.rng.choice(self._kinds), None
            words = WRITES[kind](self.rng, f"{kind}:{self.rng.randrange(SHARED_KEYS)}", f"v{unique}")
            words = tuple(str(word).encode() for word in words)

        def done(outcome, _reply):
            self._asking -= 1
            if key is not None:
                key.is_busy = False
                if outcome is Outcome.REFUSED:
                    key.values.pop()
                elif outcome is Outcome.REPLY:
                    key.least = len(key.values) - 1
                    self._excuse(key)
            then()

        self._asking += 1
        runs.send(machine, words, "DC_QUORUM", done)

    def _client(self, name):
        def again():
            self.world.at(self.rng.expovariate(1 / THINK_MS) * 1000, self._client, name)

        machines = [one for one in self.world.machines.values() if one.datacenter == name]
        if self._is_paused or not machines:
            again()
        else:
            self._write(self.rng.choice(machines), again)

    def burst(self, machines=(), count=30):
        for _ in range(count):
            machine = self.rng.choice(machines or list(self.world.machines.values()))
            self.world.at(self.rng.randrange(count * 15_000), self._write, machine)

    # ---- damage

    def damage(self, machines, change):
        for machine in machines:
            if machine.node is not None:
                machine.kill()
            machine.stop_store()
        self.world.run(0.01)
        for machine in machines:
            change(self, machine)
            self.copies[machine] = [*self.copies[machine], (machine.store.snapshot(), machine.files())]
        for key in self.keys:
            key.is_judged &= not key.is_busy  # that write may meet an older value
            self._excuse(key)

    def switch_on(self, machines):
        for machine in machines:
            if machine.node is None:
                machine.is_store_up = True
                machine.start()

    def note_rollback(self, datacenter):
        for key in self.keys:
            key.rolled_back.add(datacenter)
            self._excuse(key)

    def _excuse(self, key):
        held = {}
        for one, shard in self._holders(key):
            if is_filled(one, shard):
                held.setdefault((one.datacenter, shard.majority), []).append(one.store.keys.values.get(key.name))
        key.excuse(held)

    # ---- the operator

    def _operate(self):
        """Take the first choice that `recover` offers. If replicas name different logs, empty those with the older."""
        for shard in self.world.shards:
            machines = [one for one in map(self.world.machines.get, shard.members) if one.node]
            replicas = {one: one.node.replicas[shard.name] for one in machines}
            ids = {one: replica.copy.ballot.log_id for one, replica in replicas.items()}
            for machine, replica in replicas.items():
                record = _record_at(machine, shard)
                if "FLUSHALL" in replica.trouble and record and 0 < record.log_id < ids[machine]:
                    self.note("the operator empties the datastore of", machine.member)
                    self.damage([machine], DAMAGES["empty_datastore"])
                    self.switch_on([machine])
                    return
            if len(set(ids.values()) - {0}) > 1 and any("cluster" in one.trouble for one in replicas.values()):
                older = [one for one, own in ids.items() if 0 < own < max(ids.values())]
                self.note("the operator empties", *(one.member for one in older))
                self.damage(older, DAMAGES["new_disk"])
                self.switch_on(older)
                return
        for machine in self.world.machines.values():
            for replica in machine.node.replicas.values() if machine.node else ():
                stuck = replica.diagnosis() or replica.remote_diagnosis()
                lost = stuck.choices[0].lost if stuck and stuck.choices and not replica.diagnosis() else ()
                if lost and not any(self.world.machines[one].node for one in lost):  # it excuses no further write
                    self.note("the operator gives up", *lost)
                    machine.happen(machine._life, machine.node.decide, Decide(lost))
                    return
                if stuck and stuck.choices and stuck.choices[0].leader and recovery_rows(machine.node):
                    self.note("the operator chooses", machine.member, stuck)
                    machine.happen(machine._life, machine.node.decide, _order(stuck.choices[0]))
                    for key in self.keys:
                        key.least = 0
                    return

    # ---- assertions

    def _watch(self):
        world, limits = self.world, self.world.limits
        for exchange in filter(None, self.exchanges()):
            window = exchange.history.window
            loaded_bytes = 2 * KEYS * 600 if window.is_on_disk else 0  # by one transaction
            if window.size_bytes > limits.history_bytes + loaded_bytes:
                self.problems.append(f"a merge history has {window.size_bytes} bytes in memory")
            if exchange.serves and exchange._copy.origins.get(FILL, 0) % 2:
                self.problems.append("a shard serves before it has all keys")
        world.at(100_000, self._watch)

    def _differences(self, datacenters):
        held = {}
        for name in datacenters:
            for shard in self.world.shards_by_datacenter[name]:
                for member, contents in self.world.contents(shard).items():
                    held.setdefault(f"{name}/{member.split('/')[0]}", {}).update(contents)
        keys = sorted({key for contents in held.values() for key in contents})
        each = {key: {rack: contents.get(key) for rack, contents in held.items()} for key in keys}
        return [f"racks differ in {key!r}: {own}" for key, own in each.items() if differ(list(own.values()))]

    def _quiet_state(self, datacenters):
        """Return the ends of all logs if `health` would find nothing in these datacenters."""
        world, ends = self.world, []
        for machine in (one for one in world.machines.values() if one.datacenter in datacenters):
            if any(row.is_remote for row in recovery_rows(machine.node)):
                return None
            for name, replica in machine.node.replicas.items():
                copy, exchange = replica.copy, getattr(replica.role, "exchange", None)
                if not (machine.readable.get(name) and copy.clean == copy.commit == copy.log.last):
                    return None
                if copy.ballot.unmerged_from or not replica.status().leader:
                    return None
                shippers = (one for one in getattr(exchange, "shippers", ()) if one.remote.datacenter in datacenters)
                if any(not one.status or one.lag()[0] for one in shippers):
                    return None
                ends.append(copy.log.last)
        return ends

    def settle(self, datacenters):
        """Wait until these datacenters report nothing, and compare them."""
        world, self._is_paused = self.world, True
        if len(datacenters) < len(world.shards_by_datacenter):
            world.run(4.5)  # `health` names the absent one, and the others wait for it that long
        for _ in range(int(SETTLE_S / QUIET_S)):
            before = not self._asking and self._quiet_state(datacenters)
            world.run(QUIET_S if before else 0.5)
            if before and before == self._quiet_state(datacenters):
                self.problems += self._differences(datacenters)
                break
            self._operate()
        else:
            self.problems.append(f"the datacenters do not recover:\n{runs.described(world)}")
        self._is_paused = False

    def _judge(self):
        world = self.world
        for key in (one for one in self.keys if one.is_judged):
            value = self._holders(key)[0][0].store.keys.values.get(key.name)
            replicas = ((one, one.node.replicas[shard.name]) for one, shard in self._holders(key))
            if not key.allows(value, {one.datacenter for one, own in replicas if own.copy.ballot.has_lost_writes}):
                self.problems.append(f"{key.name!r} is {value}, and not {key.values[key.least :]} of {key.values}")
        for machine in world.machines.values():
            for disk in (one for one in machine.disks.values() if "entries" in one.logs):
                if sum(len(record) for record, _ in disk.logs["entries"].items[:-3]) > world.limits.log_bytes:
                    self.problems.append(f"the log of {machine.member} exceeds its limit")
                if disk.table.size_bytes > 2 * world.limits.log_bytes:
                    self.problems.append(f"the table of changed keys of {machine.member} exceeds its limit")

    # ---- a run

    def _begin_faults(self):
        """Return the name of each, and what ends it."""
        world, rng, ends = self.world, self.rng, []
        self.burst(count=10)
        world.run(rng.choice((0.2, 0.6)))
        free = list(world.shards_by_datacenter)
        while free and (not ends or rng.random() < 0.3):
            name, datacenter = rng.choice(self.faults), free.pop(rng.randrange(len(free)))
            if name == "interrupted" and ends:
                break
            machine = rng.choice([one for one in world.machines.values() if one.datacenter == datacenter])
            self.note(name, machine.member)
            self.is_only_fault = not ends
            ends.append((name, FAULTS[name](self, machine)))
            free = [] if name == "interrupted" else free
            world.run(rng.choice((0.0, 0.05, 0.8)))
        return ends

    def _round(self):
        world, rng = self.world, self.rng
        for machine in world.machines.values():
            self.copies[machine] = [*self.copies.get(machine, ()), (machine.store.snapshot(), machine.files())]
        ends = self._begin_faults()
        rng.shuffle(ends)
        for name, end in ends:
            world.run(rng.choice((0.0, 0.05, 0.7, 2.5)))
            self.note("end of", name)
            end()
        world.run(rng.choice((0.1, 0.3, 1.0, 2.0)))

    def go(self):
        world = self.world
        world.start()
        runs.settle(world)
        self.burst(count=KEYS)
        world.run(0.6)
        for name in world.shards_by_datacenter:
            self._client(name)
        self._watch()
        for _ in range(2):
            self._round()
        self.settle(list(world.shards_by_datacenter))
        if not self.problems:
            self._judge()
        return self


class OverlappingOutage(Outage):
    """Three datacenters of one machine each. In each round, two or three of them fail with writes on their way."""

    def __init__(self, seed, faults, count=3):
        super().__init__(seed, faults, count)
        self.faults, self.events = faults, [f"{self.world.limits}"]

    def new_world(self, seed, shapes, limits):
        return super().new_world(seed, [(1, 1)] * 3, limits)

    def _begin_faults(self):
        rng, machines, ends = self.rng, list(self.world.machines.values()), []
        rng.shuffle(machines)
        for machine in machines[: rng.choice((2, 2, 3))]:
            self.burst(count=12)
            self.world.run(rng.choice((0.1, 0.2, 0.4)))
            self.note(name := rng.choice(self.faults), machine.member)
            ends.append((name, FAULTS[name](self, machine)))
        return ends


def _order(choice):
    return Decide(choice.lost, choice.leader)


def _record_at(machine, shard):
    return record_in(machine.store.keys.values.get(RESERVED + shard.name.encode()))


def is_filled(machine, shard):
    record = _record_at(machine, shard)
    has_all = bool(record) and not record.origins.get(FILL, 0) % 2
    return has_all and record.contents == Contents.EXACT and not record.dirty


def problems_of(seed, faults=tuple(FAULTS), count=0, kind=Outage):
    """Return what is wrong with one run, followed by its events; nothing if it is clean."""
    run = kind(seed, faults, count)
    try:
        run.go()
    except Exception:  # an invariant of the product
        run.problems.append(traceback.format_exc(-4))
    return [*run.problems[:3], *run.events] if run.problems else []
