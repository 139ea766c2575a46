"""The checks of `dynomite-mp health`: they turn a survey into findings, each with what to do, and one verdict.

A node's findings name causes, such as a datastore that hangs. The findings about token ranges name the effect on
clients. A replica that is behind is reported only if no cause was found at its node.
"""

import errno
import os
import signal
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dynomite_mp.ipc.bulletin import (
    CATCHING_UP,
    DATASTORE_CLOCK,
    LOCKED_OUT,
    LOSS,
    REFUSED_VALUE,
    SET_ASIDE,
    SHARED_STRAYS,
    UNSYNCED,
)
from dynomite_mp.metrics.coverage import SERVING, WITHOUT_LOG
from dynomite_mp.metrics.health import is_current
from dynomite_mp.metrics.report import NodeReport, ProcessHealth, node_id
from dynomite_mp.metrics.survey import Survey
from dynomite_mp.protocol.log.moves import OMITS_DATACENTER, SET_ASIDE_OUTSIDE
from dynomite_mp.replication.log.shards import has_replicas
from dynomite_mp.replication.serving import REMOTE_LAG_MS

CRITICAL, WARNING, NOTE = SEVERITIES = ("critical", "warning", "note")
RECENT_CRASH_S: Final = 30
REMEMBERED_CRASH_S: Final = 3600
FULL: Final = 0.99  # a full datastore hovers just below its limit
NEARLY_FULL: Final = 0.9
MACHINE_SHARE: Final = 0.8
DISK_SHARE, DISK_ENOUGH_BYTES = 0.05, 1 << 30
CERTIFICATE_S: Final = 14 * 86_400
BY_DATACENTER: Final = ("read_consistency", "write_consistency")  # datacenters may choose these differently
MIB: Final = 1 << 20
NOT_LISTENING: Final = os.strerror(errno.ECONNREFUSED)
SEE_LOG: Final = "Read the node's log for the cause."
WAIT: Final = "Wait. Restart no other replica of these keys meanwhile."
ROLES: Final = {
    "catching up": ("is catching up", WAIT),
    "full sync": ("is running a full sync", WAIT),
    "no datastore": ("cannot use its datastore", SEE_LOG),
    "unknown data": ("has keys that are not in the log", "See 'Foreign data' in the manual's page on recovery."),
    WITHOUT_LOG: ("uses fan-out, and gets no writes from the leader", "Remove `replication: fanout`, or upgrade it."),
    "unreachable": ("sends no heartbeats", "If the node is not just starting, read its log."),
}
EFFECTS: Final = {
    "none": (CRITICAL, "coverage", "is not served", "Bring back one of its replicas."),
    "one": (
        CRITICAL, "quorum", "has no elected leader with a majority, and serves only DC_ONE",
        "Bring back its replicas. `dynomite-mp recover` shows what it waits for, and what to do if they are lost.",
    ),
    "majority": (WARNING, "replicas", "is missing a replica", "Stop no other replica until it is back."),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Finding:
    severity: str
    """critical: some requests fail. warning: the cluster needs attention. note: it does not change the verdict."""
    check: str
    text: str
    advice: str
    nodes: tuple[str, ...] = ()
    """The ids of the nodes that have the problem."""


def findings_of(survey: Survey) -> list[Finding]:
    """Return all findings, the most severe first."""
    causes = [*_absent_nodes(survey), *_partitions(survey), *_clocks(survey), *_shared_datastores(survey)]
    for name, report in survey.reports.items():
        for check in NODE_CHECKS:
            causes += [
                replace(one, text=f"{survey.address(name)}: {one.text}", nodes=(name,))
                for one in check(survey, name, report)
            ]
    explained = {name for one in causes if one.severity != NOTE for name in one.nodes}
    found = [*causes, *_replicas(survey, explained), *_ranges(survey), *_settings(survey)]
    found += [*_versions(survey), *_notices(survey)]
    return sorted(dict.fromkeys(found), key=lambda one: SEVERITIES.index(one.severity))


def verdict_of(findings: Iterable[Finding]) -> str:
    severities = {one.severity for one in findings}
    return "critical" if CRITICAL in severities else "degraded" if WARNING in severities else "healthy"


# ---- nodes that give no report, and the network


def _named(survey: Survey, names: Sequence[str]) -> str:
    """List nodes by address. Add the datacenter or rack if they are all of its nodes."""
    addresses = ", ".join(map(survey.address, names))
    for dc in survey.topology.datacenters if len(names) > 1 else ():
        groups = {f"rack {dc.name}/{rack.name}": rack.nodes for rack in dc.racks}
        groups = {f"datacenter {dc.name}": sum(groups.values(), ()), **groups}
        for label, nodes in groups.items():
            if set(names) == set(map(node_id, nodes)):
                return f"{label} ({addresses})"
    return addresses


def _is_running(survey: Survey, name: str) -> bool:
    """Ask the node's own datacenter and the asking node. Other datacenters notice a failure later."""
    dc = survey.nodes[name].dc
    witnesses = (report for one, report in survey.reports.items() if one == survey.own_id or survey.nodes[one].dc == dc)
    return name in survey.reports or any(all(one.node != name for one in report.unreached) for report in witnesses)


def _absent_nodes(survey: Survey) -> Iterator[Finding]:
    unreached = {one.node: one.error for one in survey.reports[survey.own_id].unreached}
    absent = [name for name in survey.nodes if name not in survey.reports]
    down = [name for name in absent if NOT_LISTENING in unreached.get(name, "")]
    silent = [name for name in absent if name not in down and not _is_running(survey, name)]
    if down:
        advice = "Start the node. If its machine is lost, replace it."
        yield Finding(WARNING, "node_down", f"{_named(survey, down)}: down ({NOT_LISTENING})", advice, tuple(down))
    if silent:
        text = f"{_named(survey, silent)}: unreachable (hung, switched off, or behind a network partition)"
        advice = "Run `dynomite-mp status` on that machine. If the node runs well, check the network."
        if len(survey.reports) == 1 < len(silent):
            advice = "The node that was asked reaches no other. Check its network, and ask another node."
        yield Finding(WARNING, "node_unreachable", text, advice, tuple(silent))
    by_error: dict[str, list[str]] = {}
    for name in absent:
        if name not in unreached and name not in silent:
            by_error.setdefault(survey.responses[name].error, []).append(name)
    for error, names in by_error.items():
        text = f"{_named(survey, names)}: running, but gave no report: {error}"
        yield Finding(WARNING, "no_report", text, "Run `dynomite-mp status` on that machine.", tuple(names))


def _partitions(survey: Survey) -> Iterator[Finding]:
    told: set[frozenset[str]] = set()
    for name, report in survey.reports.items():
        others = []
        for one in report.unreached:
            pair = frozenset((name, one.node))
            if one.is_taken_out:
                text = f"{survey.address(name)}: has taken {survey.address(one.node)} out of service"
                yield Finding(WARNING, "state", text, "Request /peer/up/NAME at that node.", (name,))
            elif one.node not in survey.nodes:
                text = f"{survey.address(name)}: cannot reach {one.node}, which the asked node does not list"
                yield Finding(WARNING, "configuration", text, "Start that node, or correct dyn_seeds.", (name,))
            elif pair not in told and NOT_LISTENING not in one.error and _is_running(survey, one.node):
                told.add(pair)
                others.append(one.node)
        if others:
            text = f"network partition between {survey.address(name)} and {_named(survey, others)}"
            advice = "Check the routes and firewalls between their peer ports."
            yield Finding(WARNING, "partition", text, advice, (name, *others))


def _clocks(survey: Survey) -> Iterator[Finding]:
    """Compare each clock with the median one. A slow answer only widens a clock's bounds, so it raises no alarm."""
    bounds = {
        name: (one.report.wall_ms - one.answered_ms, one.report.wall_ms - one.asked_ms)
        for name, one in survey.responses.items()
        if one.report
    }
    median = sorted(bounds, key=lambda name: sum(bounds[name]))[(len(bounds) - 1) // 2]  # a tie blames the later
    median_lowest_ms, median_highest_ms = bounds[median]
    others = "the others" if len(bounds) > 2 else f"that of {survey.address(median)}"
    for name, (lowest_ms, highest_ms) in bounds.items():
        for side, error_ms in ("ahead of", lowest_ms - median_highest_ms), ("behind", median_lowest_ms - highest_ms):
            if error_ms > survey.skew_limit_ms:
                text = f"{survey.address(name)}: its clock is {error_ms / 1000:.1f} s {side} {others}"
                yield Finding(WARNING, "clock", text, "Set the clock, and run NTP on every machine.", (name,))


def _shared_datastores(survey: Survey) -> Iterator[Finding]:
    """Compare all ids, because a copy of a disk engine's files has the same run_id."""
    by_ids: dict[tuple[str, ...], list[str]] = {}
    for name, report in survey.reports.items():
        if report.datastore and report.datastore.ids:
            by_ids.setdefault(tuple(report.datastore.ids), []).append(name)
    for names in by_ids.values():
        if len(names) > 1:
            text = f"{_named(survey, names)}: these nodes share one datastore, and overwrite each other's keys"
            advice = "Stop all but one of them. Give each node its own server under `servers`, and run `repair`."
            yield Finding(CRITICAL, "datastore", text, advice, tuple(names))


# ---- one node


def exit_text(process: ProcessHealth) -> str:
    number = process.last_exit - 128
    return f"signal {number}" if number in signal.valid_signals() else f"exit code {process.last_exit}"


def _processes(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    for one in report.processes:
        if one.state == "failed":
            text = f"the process {one.name} crashed too often and stays down"
            yield Finding(WARNING, "process", text, f"{SEE_LOG} Then run `dynomite-mp reload`.")
        elif one.state != "running" and not one.last_exit:
            yield Finding(WARNING, "process", f"the process {one.name} is {one.state}", "Wait, or read the node's log.")
        elif one.state != "running":
            yield Finding(WARNING, "process", f"the process {one.name} has crashed ({exit_text(one)})", SEE_LOG)
        elif one.silent_s:
            text = f"the process {one.name} has been unresponsive for {one.silent_s:.0f} s"
            yield Finding(WARNING, "process", text, "Check whether the machine is overloaded or swapping.")
        elif one.restarts and one.uptime_s < REMEMBERED_CRASH_S:
            text = f"the process {one.name} crashed ({exit_text(one)}), and was restarted {one.uptime_s:.0f} s ago"
            yield Finding(WARNING if one.uptime_s < RECENT_CRASH_S else NOTE, "process", text, SEE_LOG)
    if report.state in ("STANDBY", "WRITES_ONLY"):
        yield Finding(WARNING, "state", f"is in the state {report.state}", "Request /state/normal at that node.")


def _datastore(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    usage = report.datastore
    if usage is None:
        advice = "Check that it runs, that no script blocks it, and that the machine is not swapping."
        yield Finding(WARNING, "datastore", f"the datastore does not answer: {report.datastore_error}", advice)
        return
    if usage.refusal:
        text = f"the datastore refuses writes: {usage.refusal}"
        yield Finding(WARNING, "datastore", text, "Read the datastore's log, and remove that cause.")
    has_limit = usage.max_bytes > 0 and not 0 < usage.machine_bytes <= usage.max_bytes
    limit_bytes = usage.max_bytes if has_limit else usage.machine_bytes
    amounts = f"{usage.used_bytes / MIB:.0f} of {limit_bytes / MIB:.0f} MiB"
    advice = "Delete keys, raise its memory limit (datastore_maxmemory_bytes), or add nodes."
    if (usage.evicts and has_limit) or not limit_bytes:
        return
    if not has_limit:
        if usage.used_bytes > MACHINE_SHARE * limit_bytes:
            text = f"the datastore uses {amounts} of its machine or container, and has no memory limit below that"
            yield Finding(WARNING, "memory", text, "Set datastore_maxmemory_bytes. Delete keys, or add nodes.")
    elif usage.used_bytes >= FULL * limit_bytes:
        leads = not survey.has_log or any(row.address == name and row.role == "leader" for row in report.replicas)
        yield Finding(CRITICAL if leads else WARNING, "memory", f"the datastore is full: {amounts}", advice)
    elif usage.used_bytes >= NEARLY_FULL * limit_bytes:
        yield Finding(WARNING, "memory", f"the datastore is nearly full: {amounts}", advice)


def _shortcoming(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    if report.shortcoming:
        severity = WARNING if has_replicas(survey.topology) else NOTE
        advice = "Correct that before this node's keys are replicated, moved or backed up."
        yield Finding(severity, "datastore", f"the datastore is unsuitable: {report.shortcoming}", advice)


def _disk(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    if report.deleted_runtime_dir:
        text = f"its runtime_dir {report.deleted_runtime_dir} has been deleted or emptied"
        yield Finding(WARNING, "disk", text, "Restart the node. Exclude that directory from cleanup jobs.")
    if report.disk_free_bytes < min(DISK_SHARE * report.disk_bytes, DISK_ENOUGH_BYTES):
        text = f"the disk of data_dir is full or nearly full: {report.disk_free_bytes / MIB:.0f} MiB free"
        yield Finding(WARNING, "disk", text, "Free some space. The log grows while a replica or datacenter is down.")


def _remote_lag(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    for one in (one for one in report.recoveries if one.is_remote):
        if one.state == CATCHING_UP:
            yield Finding(WARNING, "lag", f"shard {one.shard} is catching up with {one.reason}", "Wait.")
        else:
            yield Finding(WARNING, "lag", f"shard {one.shard} is stuck: {one.reason}", "Run `dynomite-mp recover`.")
    for row in report.lags:
        if row.oldest_ms > REMOTE_LAG_MS:
            text = f"datacenter {row.name} is {row.oldest_ms / 1000:.0f} s behind this node"
            advice = "Check that datacenter, and the bandwidth of the link to it. If it copies all keys again and again"
            yield Finding(WARNING, "lag", text, f"{advice}, raise hint_log_bytes_max.")


def _security(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    for row in report.certificates:
        day = time.strftime("%Y-%m-%d", time.gmtime(row.expires_at_s))
        advice = "Replace the file. The node loads it without a restart."
        if row.expires_at_s < survey.now_s:
            yield Finding(CRITICAL, "certificate", f"the certificate in {row.setting} expired on {day}", advice)
        elif row.expires_at_s < survey.now_s + CERTIFICATE_S:
            yield Finding(WARNING, "certificate", f"the certificate in {row.setting} expires on {day}", advice)
    for text in report.mismatches:
        advice = "Compare dyn_seeds, hash, hash_tag, cluster_name, cluster_key and the TLS settings of the two nodes."
        yield Finding(WARNING, "configuration", text, advice)


def _membership(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    """A node that is not a member sees only itself. A member that is being removed still serves its keys."""
    if report.is_outside and (len(survey.nodes) == 1 or not report.is_changing):
        advice = "Run `dynomite-mp status` at that node for the reason. Ask a member about the cluster."
        yield Finding(CRITICAL, "membership", "is not a working member of the cluster, and serves no keys", advice)


def _service(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    """A node that is out of service for another reason has a finding of its own."""
    is_isolated = any(row.address == name and row.role == "isolated" for row in report.replicas)
    is_explained = report.is_outside or report.datastore is None or report.state not in ("NORMAL", "RESUMING")
    advice = "Bring back the other replicas, or check this node's network."
    if report.cannot_serve and not is_explained:
        yield Finding(CRITICAL, "isolated", "reaches too few replicas to serve its clients", advice)
    elif is_isolated:
        yield Finding(WARNING, "isolated", "leads without a majority, and serves only DC_ONE", advice)


def _history(survey: Survey, name: str, report: NodeReport) -> Iterator[Finding]:
    if shards := ", ".join(row.shard for row in report.recoveries if row.state == LOSS):
        advice = "Check the application's data, or restore a backup. Then run `dynomite-mp recover --accept-loss`."
        text = f"shard {shards} elected a leader without some committed writes, or could not merge some DC_ONE writes"
        yield Finding(WARNING, "election", text, advice)
    elif report.unclean_elections:
        text = "has won an unclean election since its start, so acknowledged writes may be lost"
        yield Finding(NOTE, "election", text, "Check the application's data. The node's log has the time.")
    if any(row.state == SET_ASIDE for row in report.recoveries):
        yield Finding(WARNING, "election", "has set aside old writes", "Run `dynomite-mp recover`.")
    if any(row.state == SHARED_STRAYS for row in report.recoveries):
        text = "has stray_script_keys and several shards, so a script can make the replicas of a key differ"
        yield Finding(WARNING, "notice", text, "Remove the setting, or give all racks the same tokens. Then repair.")
    if report.repair and report.repair.state == "failed":
        text = f"its last repair failed: {report.repair.text}"
        yield Finding(NOTE, "repair", text, "Run `dynomite-mp repair` again.")


NODE_CHECKS: Final[tuple[Callable[[Survey, str, NodeReport], Iterator[Finding]], ...]] = (
    _processes, _datastore, _shortcoming, _disk, _remote_lag, _security, _membership, _service, _history,
)  # fmt: skip


# ---- replicas and token ranges


def _replicas(survey: Survey, explained: Collection[str]) -> Iterator[Finding]:
    rows = (row for shards in survey.shards.values() for shard in shards for row in shard.replicas)
    for row in rows:
        name, address = row.address, survey.address(row.address)
        is_working = (row.role == SERVING or is_current(row)) and row.trouble != DATASTORE_CLOCK
        is_working &= not row.trouble.startswith(REFUSED_VALUE)  # it stays in sync while no entry can commit
        if name not in survey.reports or is_working:
            continue
        is_refusing = row.trouble and row.role == "no datastore" and survey.reports[name].datastore
        if name in explained and not is_refusing and row.role != "unknown data":
            continue
        if row.trouble:
            yield Finding(WARNING, "replica", f"{address}: {row.trouble}", SEE_LOG, (name,))
        elif row.role in ROLES:
            what, advice = ROLES[row.role]
            lag = f", {row.lag_ms / 1000:.0f} s behind" if row.role == "catching up" else ""
            text = f"{address}: its replica of shard {row.shard} {what}{lag}"
            yield Finding(WARNING, "replica", text, advice, (name,))
        elif not survey.has_log:
            yield Finding(WARNING, "state", f"{address}: is in the state {row.role.upper()}", WAIT, (name,))


def _ranges(survey: Survey) -> Iterator[Finding]:
    for dc, shards in survey.shards.items():
        for level, (severity, check, what, advice) in EFFECTS.items():
            if own := [shard for shard in shards if shard.level == level]:
                share = sum(shard.share for shard in own)
                counts = f"{len(own)} of {len(shards)} shards"
                if level == "majority":
                    counts += f"; {min(shard.current for shard in own)} of {len(own[0].replicas)} replicas are current"
                yield Finding(severity, check, f"{dc}: {share * 100:.3g} % of the token ring {what} ({counts})", advice)


def _settings(survey: Survey) -> Iterator[Finding]:
    """Name each setting that differs, and blame the nodes that are outside its largest group."""
    groups: dict[tuple[str, str], dict[str, list[str]]] = {}
    for name, report in survey.reports.items():
        for setting, value, *_ in report.settings:
            scope = survey.nodes[name].dc if setting in BY_DATACENTER else ""
            groups.setdefault((setting, scope), {}).setdefault(value, []).append(name)
    for (setting, _), by_value in groups.items():
        if len(by_value) > 1:
            rows = sorted(by_value.items(), key=lambda row: -len(row[1]))
            text = f"{setting} differs: " + "; ".join(f"{value!r} at {_named(survey, own)}" for value, own in rows)
            blamed = tuple(name for _, own in rows[1:] for name in own)
            yield Finding(WARNING, "configuration", text, "Give these nodes the same setting.", blamed)


def _versions(survey: Survey) -> Iterator[Finding]:
    versions = sorted({report.version for report in survey.reports.values()})
    if len(versions) > 1:
        text = f"the nodes run different versions: {', '.join(versions)}"
        yield Finding(NOTE, "version", text, "Finish the upgrade.")


def _notices(survey: Survey) -> Iterator[Finding]:
    """List each alert once, with all the nodes that have it."""
    by_text: dict[str, list[str]] = {}
    for name, report in survey.reports.items():
        for text in report.alerts:
            by_text.setdefault(text, []).append(name)
    for text, names in by_text.items():
        severity, check = (WARNING, "disk") if text.startswith(UNSYNCED) else (NOTE, "notice")
        if text.startswith(LOCKED_OUT):
            severity, check = WARNING, "certificate"
        elif text.startswith((OMITS_DATACENTER, SET_ASIDE_OUTSIDE)):
            severity, check = WARNING, "membership"
        yield Finding(severity, check, f"{_named(survey, names)}: {text}", "The node's log has more.", tuple(names))
