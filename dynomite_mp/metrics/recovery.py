"""The document of /recover: what is stuck and why, and what each order of `dynomite-mp recover` would give up."""

from collections.abc import Mapping
from typing import Any, Final

from dynomite_mp.ipc.bulletin import DECLARED, LOSS, SET_ASIDE, UNDECIDED, WAITING, RecoveryRow
from dynomite_mp.metrics.survey import Survey

OPTIONS: Final = {WAITING: "--lost", UNDECIDED: "--elect"}
BEFORE_SWITCH: Final = (
    "the change and the keys that it has copied, unless its switch may have been decided, and the writes that only "
    "those nodes have"
)
AFTER_SWITCH: Final = "the writes that only those nodes have"
LAST_COPIES: Final = (
    "the former owners' copies of the moved keys, which may be the last ones; save their datastores first, unless "
    "their logs say that the shard has its moved keys again"
)
NO_MAJORITY: Final = (
    "it serves only DC_ONE, because the nodes that are declared lost leave no majority; "
    "start empty nodes at their addresses, or see 'Remove dead nodes' in the manual's page on scaling"
)


def recovery_document(survey: Survey, topology: Mapping[str, Any]) -> dict[str, Any]:
    """A shard's replicas may disagree across a partition. The shard is stuck only if no leader has a majority.

    `topology` is the document of /topology, or empty.
    """
    rows: dict[tuple[str, str], dict[RecoveryRow, None]] = {}
    for name, report in survey.reports.items():
        for row in report.recoveries:
            rows.setdefault((survey.nodes[name].dc, row.shard), {})[row] = None
    stuck: list[dict[str, Any]] = []
    for dc, shards in survey.shards.items():
        for shard in shards:
            own = [row for row in rows.get((dc, shard.name), ()) if row.state in OPTIONS]
            own = [row for row in own if row.is_remote or shard.level in ("none", "one")]
            choices = [_choice(survey, row) for row in own if row.gives_up]
            waits_for = sorted({survey.address(one) for row in own if row.state == WAITING for one in row.nodes})
            declared = {one for row in rows.get((dc, shard.name), ()) if row.state == DECLARED for one in row.nodes}
            declared &= {row.address for row in shard.replicas if row.role == "unreachable"}
            if own:
                stuck.append({"datacenter": dc, "shard": shard.name, "reason": own[0].reason})
                stuck[-1] |= {"waits_for": waits_for, "choices": choices}
            elif all(row.role == "unreachable" and row.address not in survey.reports for row in shard.replicas):
                absent = [survey.address(row.address) for row in shard.replicas]
                reason = "no replica is reachable; start its nodes, with empty disks only if theirs are lost"
                stuck.append({"datacenter": dc, "shard": shard.name, "reason": reason})
                stuck[-1] |= {"waits_for": absent, "choices": []}
            elif shard.level == "one" and 2 * len(declared) >= len(shard.replicas):
                stuck.append({"datacenter": dc, "shard": shard.name, "reason": NO_MAJORITY})
                stuck[-1] |= {"waits_for": sorted(map(survey.address, declared)), "choices": []}
    lost = {survey.address(one) for own in rows.values() for row in own if row.state == DECLARED for one in row.nodes}
    losses = [f"{dc}/{shard}" for (dc, shard), own in rows.items() if any(row.state == LOSS for row in own)]
    by_node = ((name, row) for name, report in survey.reports.items() for row in report.recoveries)
    return {
        "stuck": stuck,
        "declared_lost": sorted(lost),
        "lost_writes": sorted(losses),
        "set_aside": {survey.address(name): row.reason for name, row in by_node if row.state == SET_ASIDE},
        "change": _change(topology),
    }


def _change(topology: Mapping[str, Any]) -> dict[str, Any] | None:
    absent = topology.get("unreachable")
    if not absent and (holders := topology.get("returning_keys")):
        reason = f"{', '.join(holders)} sends moved keys again when their lost shard runs; start its nodes, and wait"
        return {"reason": reason, "waits_for": [], "choices": []}
    if not absent and (holders := topology.get("last_copies")):
        reason = f"{', '.join(holders)} keeps moved keys that their shard has lost"
        choice = {"option": "--accept-loss", "nodes": [], "gives_up": LAST_COPIES}
        return {"reason": reason, "waits_for": [], "choices": [choice]}
    if not absent:
        return None
    if not topology.get("is_member", True):
        reason = f"it cannot finish {topology['state']}; replace the missing nodes, or run `recover` at a member"
        return {"reason": reason, "waits_for": absent, "choices": []}
    gives_up = AFTER_SWITCH if topology["state"] == "cleaning" else BEFORE_SWITCH
    choices = [{"option": "--lost", "nodes": absent, "gives_up": gives_up}]
    return {"reason": f"it cannot finish {topology['state']}", "waits_for": absent, "choices": choices}


def joining_nodes(topology: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Return the words that name each node which a change is adding, by its address."""
    addresses = (row["address"] for row in topology.get("nodes", ()) if row["action"] == "joins")
    return {address: (address, address.rpartition(":")[0].strip("[]")) for address in addresses}


def _choice(survey: Survey, row: RecoveryRow) -> dict[str, Any]:
    return {"option": OPTIONS[row.state], "nodes": list(map(survey.address, row.nodes)), "gives_up": row.gives_up}


def objection_to(survey: Survey, verb: str, names: list[str], topology: Mapping[str, Any]) -> str:
    """Return why an order about these nodes is refused, or nothing."""
    if verb == "lost":
        answering = {*survey.reports, *joining_nodes(topology).keys() - set(topology.get("unreachable", ()))}
        rows = (row for report in survey.reports.values() for row in report.recoveries)
        awaited = {one for row in rows if row.state == WAITING and row.gives_up for one in row.nodes}
        roles = ((name, row) for name, report in survey.reports.items() for row in report.replicas)
        answering -= {name for name, row in roles if row.address == name and row.role == "no datastore"} & awaited
        running = ", ".join(survey.address(name) for name in names if name in answering)
        return f"{running} answers, so it is not lost; stop it first" if running else ""
    rows = (row for report in survey.reports.values() for row in report.recoveries)
    offered = {one for row in rows if row.state == UNDECIDED for one in row.nodes}
    if len(names) == 1 and names[0] in offered:
        return ""
    return "no shard waits for that node to be elected; run `dynomite-mp recover` to see the choices"
