"""Defects on purpose in production code that runs in simulated nodes: each breaks one promise, and some seed shows it.

Listed among tests.sim.mutants. What is compiled cannot be changed from here; of the io process that is what its Python
parts and the methods of RequestPath that they call decide.
"""

from dataclasses import replace
from typing import Any

from dynomite_mp.cluster.topology import Topology
from dynomite_mp.enums import Consistency, Missing
from dynomite_mp.ipc.segment import Fabric
from dynomite_mp.workers.io.catch_up import WayBack
from dynomite_mp.workers.io.peer_mesh import PeerMesh
from dynomite_mp.workers.io.worker import IoWorker
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.catch_up.keys_from_leads import KeysFromLeads
from dynomite_mp.workers.replication.catch_up.warm_up import WarmUp
from dynomite_mp.workers.replication.cut_links import CutLinks
from dynomite_mp.workers.replication.hint_delivery import HintLanes
from dynomite_mp.workers.replication.hint_lane import HintLane
from dynomite_mp.workers.replication.key_copies.copies import KeyCopies
from dynomite_mp.workers.replication.leader_handover import Leadership
from dynomite_mp.workers.replication.repair.key_repair import KeyRepair
from dynomite_mp.workers.replication.repair.repairs import Repairs
from tests.sim.mutants import mutant

BACK = ("node-stopped", "datastore-hurt", "node-killed")
BROUGHT = ("read-while-writes-are-brought",)
LAGS = ("far-lags-beyond-memory",)
KILLED = ("process-killed", "node-killed")


@mutant("reads_at_once", "a node that may lack writes serves reads", BACK, WayBack, "_set")
def _(right: Any) -> Any:
    return lambda self, missing: right(self, Missing.NOTHING)


@mutant("cut_untold", "over a cut link nobody is told", ("own-writes-over-a-cut",), CutLinks, "note_missed")
def _(_right: Any) -> Any:
    return lambda _self, _address: None


@mutant("missed_is_lost", "what a replica missed is not brought", BACK, HintLane, "_send_writes")
def _(right: Any) -> Any:
    async def send_writes(self: HintLane, batch: Any) -> None:
        batch.writes.clear()

    return send_writes


@mutant("sent_again_anew", "what a replica missed comes without its id", (*BACK, "turmoil"), PeerCalls, "ask_many")
def _(right: Any) -> Any:
    async def ask_many(self: PeerCalls, address: str, payloads: Any, **named: Any) -> Any:
        return await right(self, address, payloads, **{**named, "extensions": None})

    return ask_many


@mutant("given_up_early", "a replica that does not answer counts as one that has it", BACK, HintLane, "_deliver")
def _(right: Any) -> Any:
    async def deliver(self: HintLane, batch: Any) -> None:
        try:
            await self._send_writes(batch)
        except CallError as problem:
            self._say(str(problem))

    return deliver


@mutant("nothing_is_kept", "a node is told that nobody keeps writes for it", BROUGHT, HintLanes, "_on_hints")
def _(right: Any) -> Any:
    async def on_hints(self: HintLanes, address: str) -> list[Any]:
        return [0, False]

    return on_hints


@mutant("leaves_nothing", "a killed io worker leaves its successor nothing of what it knew", KILLED, Fabric, "port")
def _(right: Any) -> Any:
    def port(self: Fabric, role: Any, index: int = 0) -> Any:
        found = right(self, role, index)
        for journal in found.journals:
            journal.clear()
        return replace(found, memory=None)

    return port


@mutant("stays_empty", "a datastore that lost its data is not filled", ("datastore-hurt",), WarmUp, "_why")
def _(right: Any) -> Any:
    async def why(self: WarmUp) -> str:
        await right(self)
        return ""

    return why


@mutant("leads_unasked", "a node leads without the consent of the others", (*BACK, "node-cut-off"), Leadership,
        "_all_agree")  # fmt: skip
def _(right: Any) -> Any:
    async def all_agree(self: Leadership) -> bool:
        return True

    return all_agree


@mutant("stand_in_ignored", "a node takes the lead from a rack that has what a dead node keeps for it",
        ("restarted-replica-outlives-its-lead",), Leadership, "_has_stand_in")  # fmt: skip
def _(right: Any) -> Any:
    async def has_stand_in(self: Leadership, _dead: set[str]) -> bool:
        return False

    return has_stand_in


@mutant("values_without_asking", "a lead is not asked for the keys that a datastore lost", ("datastore-hurt",),
        KeysFromLeads, "fetch")  # fmt: skip
def _(right: Any) -> Any:
    async def fetch(self: KeysFromLeads, *_keys: Any, **_named: Any) -> list[bytes]:
        return []

    return fetch


@mutant("neighbours_tokens", "owners in other racks are looked up by the tokens of their neighbours", ("wide-racks",),
        PeerMesh, "swap")  # fmt: skip
def _(right: Any) -> Any:
    def swap(self: PeerMesh, topology: Topology) -> None:
        nodes = list(topology.nodes())
        tokens = {node.address: node.tokens for node in nodes}
        for rack in (rack for rack in topology.local_dc.racks if rack.name != topology.local.rack):
            turned = [*rack.nodes[1:], rack.nodes[0]]
            tokens |= {node.address: other.tokens for node, other in zip(rack.nodes, turned, strict=True)}
        right(self, topology.with_nodes(replace(node, tokens=tokens[node.address]) for node in nodes))

    return swap


@mutant("levels_ignored", "every request is served as at DC_ONE", ("quorum",), IoWorker, "_configure")
def _(right: Any) -> Any:
    def configure(self: IoWorker, config: Any) -> None:
        right(self, replace(config, read_consistency=Consistency.DC_ONE, write_consistency=Consistency.DC_ONE))

    return configure


@mutant("starting_is_equal", "a replica that starts is not compared", ("doubt-outlasts-start",), Repairs, "_look_again")
def _(right: Any) -> Any:
    return lambda self, keys, found: right(self, keys, replace(found, unfilled=set()))


@mutant("lag_ignored", "a datacenter takes the value of one whose writes still wait", LAGS, KeyRepair, "_are_apart")
def _(right: Any) -> Any:
    return lambda self, replicas: right(self, ())


@mutant("copy_overtakes", "a lead copies before its writes arrive", ("old-writes-pass-a-copy",), KeyCopies, "_let_pass")
def _(right: Any) -> Any:
    return lambda self, batch: right(self, replace(batch, held={}))
