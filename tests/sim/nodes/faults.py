"""What can happen to a simulated cluster, by name: each fault strikes, and returns what mends it.

Not here: when, to whom and for how long (script.py).
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final

from .node import REPLICATION, SimNode
from .stage import Stage
from .store import COMMAND_NS, FULL, READ_ONLY

Repair = Callable[[], Any]
Fault = Callable[[Stage, SimNode, SimNode, Random], Repair]
"""`strike(stage, victim, another node, rng)`."""
FAULTS: dict[str, Fault] = {}
STORE_BACK_S: Final = 0.3
"""Until the supervisor has started a killed datastore again, at most."""


def fault(name: str) -> Callable[[Fault], Fault]:
    def add(strike: Fault) -> Fault:
        FAULTS[name] = strike
        return strike

    return add


def nothing() -> None:
    """What a node mends itself."""


# ---- processes -------------------------------------------------------------------------------------------------------


@fault("kill node")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """All processes at once, the datastore too."""
    victim.crash()
    return victim.boot


@fault("restart node")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """It drains and ends in order."""
    victim.leave()
    return victim.come_back


@fault("kill io")
def _(_stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    victim.restart(rng.choice(victim.io))
    return nothing


@fault("kill replication")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    victim.restart(REPLICATION)
    return nothing


@fault("stop node")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """SIGSTOP to all processes."""
    for worker in victim.workers:
        victim.stop(worker)
    victim.store.stop()

    def mend() -> None:
        victim.store.go_on()
        for worker in victim.workers:
            victim.go_on(worker)

    return mend


@fault("stop io")
def _(_stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    worker = rng.choice(victim.io)
    victim.stop(worker)
    return partial(victim.go_on, worker)


@fault("stop replication")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    victim.stop(REPLICATION)
    return partial(victim.go_on, REPLICATION)


# ---- datastores and disks --------------------------------------------------------------------------------------------


@fault("kill store")
def _(stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    """It comes back with all that it had acknowledged."""
    victim.store.crash()
    stage.world.after(rng.uniform(0.01, STORE_BACK_S), victim.revive_store)
    return nothing


@fault("lose store")
def _(stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    """It comes back empty."""
    victim.store.crash(forgets=True)
    stage.world.after(rng.uniform(0.01, STORE_BACK_S), victim.revive_store)
    return nothing


@fault("stop store")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    victim.store.stop()
    return victim.store.go_on


@fault("slow store")
def _(_stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    victim.store.command_ns = COMMAND_NS * rng.choice((100, 1000, 10_000))

    def mend() -> None:
        victim.store.command_ns = COMMAND_NS

    return mend


@fault("fill store")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """It takes only writes that need no memory."""
    victim.store.refusals |= FULL
    return victim.store.refusals.clear


@fault("close store")
def _(_stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """It is read-only."""
    victim.store.refusals |= READ_ONLY
    return victim.store.refusals.clear


@fault("slow disk")
def _(_stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    before, victim.sync_s = victim.sync_s, rng.uniform(0.1, 3.0)

    def mend() -> None:
        victim.sync_s = before

    return mend


# ---- the network -----------------------------------------------------------------------------------------------------


@fault("cut node")
def _(stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """From all other nodes; its clients reach it."""
    hosts = {place.host for place in stage.places}
    return stage.wires.cut(lambda a, b: a == victim.place.host and b in hosts and b != a)


@fault("cut pair")
def _(stage: Stage, victim: SimNode, other: SimNode, _rng: Random) -> Repair:
    """From one other node."""
    return stage.wires.cut(lambda a, b: (a, b) == (victim.place.host, other.place.host))


@fault("cut datacenter")
def _(stage: Stage, victim: SimNode, _other: SimNode, _rng: Random) -> Repair:
    """From the others."""
    inside = {place.host for place in stage.places if place.dc == victim.place.dc}
    outside = {place.host for place in stage.places} - inside
    return stage.wires.cut(lambda a, b: a in inside and b in outside)


@fault("slow network")
def _(stage: Stage, victim: SimNode, _other: SimNode, rng: Random) -> Repair:
    """Between it and the other nodes, but not so much that they would take it for silence."""
    stage.late_ns[victim.place.host] = rng.randrange(5_000_000, 100_000_000)
    return partial(stage.late_ns.pop, victim.place.host, 0)
