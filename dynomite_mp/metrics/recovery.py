"""The document of /recover: what is stuck and why, and what each order of `dynomite-mp recover` would give up."""

from typing import Any, Final

from dynomite_mp.ipc.bulletin import DECLARED, LOSS, UNDECIDED, WAITING, RecoveryRow
from dynomite_mp.metrics.survey import Survey

OPTIONS: Final = {WAITING: "--lost", UNDECIDED: "--elect"}


def recovery_document(survey: Survey) -> dict[str, Any]:
    """A shard's replicas may disagree across a partition. It is stuck only if none of them has a working leader."""
    rows: dict[tuple[str, str], dict[RecoveryRow, None]] = {}
    for name, report in survey.reports.items():
        for row in report.recoveries:
            rows.setdefault((survey.nodes[name].dc, row.shard), {})[row] = None
    stuck: list[dict[str, Any]] = []
    for dc, shards in survey.shards.items():
        for shard in (one for one in shards if one.level in ("none", "one")):
            own = [row for row in rows.get((dc, shard.name), ()) if row.state in OPTIONS]
            choices = [_choice(survey, row) for row in own]
            waits_for = sorted({survey.address(one) for row in own if row.state == WAITING for one in row.nodes})
            if own:
                stuck.append({"datacenter": dc, "shard": shard.name, "reason": own[0].reason})
                stuck[-1] |= {"waits_for": waits_for, "choices": choices}
            elif shard.level == "none" and all(row.role == "unreachable" for row in shard.replicas):
                absent = [survey.address(row.address) for row in shard.replicas]
                stuck.append({"datacenter": dc, "shard": shard.name, "reason": "no replica is reachable"})
                stuck[-1] |= {"waits_for": absent, "choices": []}
    lost = {survey.address(one) for own in rows.values() for row in own if row.state == DECLARED for one in row.nodes}
    losses = [f"{dc}/{shard}" for (dc, shard), own in rows.items() if any(row.state == LOSS for row in own)]
    return {"stuck": stuck, "declared_lost": sorted(lost), "lost_writes": sorted(losses)}


def _choice(survey: Survey, row: RecoveryRow) -> dict[str, Any]:
    return {"option": OPTIONS[row.state], "nodes": list(map(survey.address, row.nodes)), "gives_up": row.gives_up}


def objection_to(survey: Survey, verb: str, names: list[str]) -> str:
    """Return why an order about these nodes is refused, or nothing."""
    if verb == "lost":
        running = ", ".join(survey.address(name) for name in names if name in survey.reports)
        return f"{running} answers, so it is not lost; stop it first" if running else ""
    rows = (row for report in survey.reports.values() for row in report.recoveries)
    offered = {one for row in rows if row.state == UNDECIDED for one in row.nodes}
    if len(names) == 1 and names[0] in offered:
        return ""
    return "no shard waits for that node to be elected; run `dynomite-mp recover` to see the choices"
