"""One change of the topology in the simulator, under load and with a fault in a chosen state."""

from dataclasses import dataclass, field

from dynomite_mp.replication.moves import planner
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.ranges import without
from tests.kit import history
from tests.kit.operations import Conditions, Error, Period
from tests.kit.workloads import Workloads

from . import runs
from .moves import MovingWorld, described

FILLERS = 60
THREE = [("dc1", f"r{rack}") for rack in range(3)]
CHANGES = {
    "grow": lambda world: {"add": THREE},
    "grow_one_rack": lambda world: {"add": THREE[:1]},
    "shrink": lambda world: {"remove": [one.address for one in world.members[1::2]]},
    "replace": lambda world: {"add": THREE[:1], "remove": [world.members[0].address]},
    "add_rack": lambda world: {"add": [("dc1", "r9")]},
    "remove_rack": lambda world: {"remove": ["dc1/r2"]},
    "add_datacenter": lambda world: {"add": [("dc9", "r0"), ("dc9", "r1")]},
    "remove_datacenter": lambda world: {"remove": ["dc2"]},
}
"""For three racks of two nodes."""
STATES = {
    "copying": lambda one: bool(one.map.target) and one.steps._intake is not None,
    "paused": lambda one: one.map.is_paused,
    "drained": lambda one: one.steps._is_drained,
    "frozen": lambda one: one.steps._is_frozen,
    "prepared": lambda one: one.id in one.reports and one.reports[one.id].is_prepared,
    "accepted": lambda one: one.map.is_paused and one.store.stored.proposal is not None,
    "switched": lambda one: one.store.stored.awaits_others,
    "cleaning": lambda one: one.store.stored.has_leftovers and not (one.map.target or one.store.stored.awaits_others),
}
ROLES = ("driver", "old owner", "new owner")


def _new_machine(world, machine):
    machine.stop_store()
    machine.kill()

    def end():
        machine.disks, machine.stored, machine.is_store_up = {}, Stored(), True
        machine.store.keys = type(machine.store.keys)()
        machine._contacts = [one.address for one in world.members if one is not machine]
        machine.start()

    return end


FAULTS = {
    "kill": lambda world, machine: machine.kill() or machine.start,
    "pause": runs.FAULTS["pause"],
    "store_kill": runs.FAULTS["store_kill"],
    "store_empty": runs.FAULTS["store_empty"],
    "new_machine": _new_machine,
    "partition": lambda world, one: runs.partition(world, [one.name], [two.name for two in world.machines.values()]),
}


@dataclass
class Plan:
    change: str = "grow"
    level: str = "DC_QUORUM"
    fault: str = ""
    role: str = "driver"
    state: str = "copying"
    aborts: bool = False
    """The operator aborts the change while the fault lasts, or in that state if there is none."""
    remote: tuple = ()
    think_ms: float = 60
    kinds: tuple[str, ...] = field(default_factory=lambda: tuple(runs.KINDS))


def plan_of(seed):
    """Every role is killed in every state within 24 seeds. Each further 24 have another fault or another change."""
    rest, role = divmod(seed, len(ROLES))
    rest, state = divmod(rest, len(STATES))
    faults = ["kill", "kill", *FAULTS]
    changes = ["grow", "shrink", "grow_one_rack", "replace", "add_rack"]
    level = "DC_ONE" if rest % 3 == 2 else "DC_QUORUM"
    return Plan(changes[rest % 5], level, faults[rest % 7 + 1], ROLES[role], list(STATES)[state], rest % 4 == 3)


class Run(runs.Run):
    """One change under load, with at most one fault."""

    def __init__(self, plan, seed):  # it makes another world than its base
        self.plan = plan
        self.world = MovingWorld(seed, 3, 2, remote=plan.remote, delay_ms=20)
        self.workloads = Workloads(seed, plan.kinds)
        self.events, self.problems, self._partitions, self._crashes = [], [], [], []
        self._is_over, self._asking = False, 0
        self.has_struck = False

    def _victim(self, wanted):
        world, before, after = self.world, wanted.layout, wanted.next_layout
        if self.plan.role == "driver":
            return world.machines[before.nodes[wanted.voters[0]].address]
        one, other = (before, after) if self.plan.role == "old owner" else (after, before)
        moving = [node for node in one.nodes.values() if without(one.ranges_of(node.id), other.ranges_of(node.id))]
        return world.machines[world.rng.choice(moving or list(one.nodes.values())).address]

    def _strike(self, wanted):
        world, plan, victim = self.world, self.plan, self._victim(wanted)
        act, ends = victim.mover.act, []

        def watched():
            act()
            if not self.has_struck and STATES[plan.state](victim.mover):
                self.has_struck = True
                fault = FAULTS[plan.fault or "pause"]
                world.at(world.rng.choice((0, 0, 300)), lambda: ends.append(fault(world, victim)))

        victim.mover.act, start_s = watched, self.now_s
        world.run(runs.SETTLE_S, lambda: ends or world.is_settled())
        world.run(world.rng.choice((0.01, 0.4, 2.5)) if plan.fault else 0)
        if plan.aborts and world.map.target:
            world.order(world.map.aborted(), next(one for one in world.members if one is not victim))
        for end in ends:
            end()
        world.run(1.5)
        self._partitions.append(Period(start_s, self.now_s))
        if plan.fault == "new_machine":
            self._crashes.append(Period(start_s, self.now_s))

    def go(self):
        world, plan = self.world, self.plan
        world.start()
        self._settle()
        fillers = {b"filler:%d" % number: b"%d" % number for number in range(FILLERS)}
        for key, value in fillers.items():
            assert runs.ask(world.members[0], "SET", key.decode(), value.decode(), level="DC_QUORUM") == b"OK"
        arguments = CHANGES[plan.change](world)
        leaving = {node.address for node in planner.selected(world.map.nodes, arguments.get("remove", ()))}
        machines = [one for one in world.members if one.address not in leaving and one.datacenter == "dc1"]
        for number, machine in enumerate(machines):
            world.at(number, self._client, number, machine)
        world.run(0.1)
        wanted = world.change(**arguments)
        if plan.fault or plan.aborts:
            self._strike(wanted)
        assert world.run(60, world.has_changed), "the change does not end:\n" + described(world)
        world.run(0.2)
        self._is_over = True
        assert world.run(runs.SETTLE_S, lambda: not self._asking), "a request has no reply:\n" + described(world)
        self._settle()
        if world.map.nodes != wanted.target and not (plan.aborts and world.map.nodes == wanted.nodes):
            self.problems.append(f"the change has ended with {world.map}")
        self._check(fillers)
        return self

    def _settle(self):
        assert self.world.run(runs.SETTLE_S, self.world.is_settled), "it does not settle:\n" + described(self.world)

    def _check(self, fillers):
        world, settled_s = self.world, self.now_s
        machines = [one for one in world.members if one.datacenter == "dc1"]
        for number, words in enumerate(self.workloads.final_reads()):
            self._client(1000 + number, machines[number % len(machines)], words)
        assert world.run(runs.SETTLE_S, lambda: not self._asking), "a read has no reply:\n" + described(world)
        world.shards = world.shards[:1]  # `contents` covers all
        self.problems += [*runs.differences(world), *world.misplaced()]
        for rack, own in world.contents(None).items():
            self.problems += [f"{rack} lacks {key!r}" for key in fillers if own.get(key, (None,))[0] != fillers[key]]
        conditions = Conditions(0.002, tuple(self._partitions), tuple(self._crashes), settled_s)
        self.problems += map(str, history.check(self.workloads.history, conditions))
        if not self.plan.fault:
            self.problems += [f"an error: {op}" for op in self.workloads.history if isinstance(op.reply, Error)][:3]
