"""A machine is lost for good during a change of the topology, in a cluster that has no majority without it."""

from dynomite_mp.replication.moves.status import status_of
from tests.kit.workloads import Workloads

from . import runs
from .move_runs import FAULTS, FILLERS, ROLES, STATES, Plan, Run
from .moves import MovingWorld, described

SHAPES = {"two racks": (2, ()), "two datacenters": (1, ((1, 1),))}
"""The racks of the first datacenter, and the shape of the others. Each rack has one node."""
EXITS = ("recover", "new machine")


def loss_of(seed):
    """Each shape loses every role in every state, with both exits, within 96 seeds."""
    rest, role = divmod(seed, len(ROLES))
    rest, state = divmod(rest, len(STATES))
    rest, shape = divmod(rest, len(SHAPES))
    return list(SHAPES)[shape], ROLES[role], list(STATES)[state], EXITS[rest % 2]


class Loss(Run):
    """The first rack gains a node. After the loss, the operator runs `recover --lost` or replaces the machine."""

    def __init__(self, shape, role, state, way_out, seed):  # it makes another world than its base
        racks, remote = SHAPES[shape]
        # Only this level promises that a write outlives a datacenter.
        self.plan = Plan(level="DC_EACH_SAFE_QUORUM" if remote else "DC_QUORUM", role=role, state=state)
        self.world = MovingWorld(seed, racks, 1, remote=remote, delay_ms=20)
        self.workloads = Workloads(seed, self.plan.kinds)
        self.problems, self._partitions, self._crashes = [], [], []
        self._is_over, self._asking = False, 0
        self.has_struck = False
        self._way_out = way_out
        self._acknowledged = {}

    def _write(self, machine, number):
        def done(_outcome, reply):
            if reply == b"OK":
                self._acknowledged[b"w:%d" % number] = b"1"
            self.world.at(25_000, self._write, machine, number + 2)

        if not self._is_over:
            runs.send(machine, (b"SET", b"w:%d" % number, b"1"), self.plan.level, done)

    def _lose(self, victim):
        """Return what starts a new machine in its place. A victim that never reaches the state is lost at the end."""
        world, act, ends = self.world, victim.mover.act, []

        def watched():
            act()
            if not self.has_struck and STATES[self.plan.state](victim.mover):
                self.has_struck = True
                world.at(world.rng.choice((0, 0, 300)), lambda: ends.append(FAULTS["new_machine"](world, victim)))

        victim.mover.act = watched
        world.run(runs.SETTLE_S, lambda: ends or (not self.has_struck and world.has_changed()))
        return ends[0] if ends else FAULTS["new_machine"](world, victim)

    def _statuses(self):
        return [status_of(one.mover) for one in self.world.members if one.mover is not None]

    def _recover(self, victim):
        world = self.world
        survivor = next(one for one in world.members if one is not victim)
        world.run(10, lambda: survivor.mover.unreachable)
        status = status_of(survivor.mover)
        if status["state"] != "stable":
            assert status["unreachable"] == [victim.address], f"`recover` shows {status}"
            survivor.happen(survivor.life, survivor.mover.declare_lost, [survivor.mover.map.ids[victim.address]])
        has_ended = lambda: all(one["state"] == "stable" for one in self._statuses())  # noqa: E731
        assert world.run(15, has_ended), "`recover` does not end the change:\n" + described(world)
        self._is_over = True
        world.run(2)
        replies = [runs.ask(survivor, "GET", f"filler:{number}") for number in range(FILLERS)]
        assert replies == [b"%d" % number for number in range(FILLERS)], f"the survivor answers {replies}"

    def go(self):
        world = self.world
        world.start()
        self._settle()
        fillers = {b"filler:%d" % number: b"%d" % number for number in range(FILLERS)}
        for key, value in fillers.items():
            assert runs.ask(world.members[0], "SET", key.decode(), value.decode(), level=self.plan.level) == b"OK"
        for number, machine in enumerate(world.members):
            self._write(machine, number)
        victim = self._victim(world.change(add=[("dc1", "r0")]))
        replace = self._lose(victim)
        if self._way_out == "recover":
            self._recover(victim)
        replace()
        assert world.run(20, world.has_changed), "the change does not end:\n" + described(world)
        self._is_over = True
        world.run(0.5)
        self._settle()
        world.shards = world.shards[:1]  # `contents` covers all
        self.problems += [*runs.differences(world), *world.misplaced()]
        for rack, own in world.contents(None).items():
            wanted = (fillers | self._acknowledged).items()
            self.problems += [f"{rack} lacks {key!r}" for key, value in wanted if own.get(key, (None,))[0] != value]
        return self
