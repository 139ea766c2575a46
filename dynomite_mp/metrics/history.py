"""What a node remembers for the console and for `events`, and the document of /history, which adds up all nodes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any, Final

from dynomite_mp.metrics import timeline
from dynomite_mp.metrics.report import NodeReport
from dynomite_mp.metrics.samples import BOUNDS_S
from dynomite_mp.metrics.timeline import Event

PERIOD_S: Final = 10
KEPT_S: Final = 3600


@dataclass(frozen=True, slots=True)
class Traffic:
    """The requests of one node's clients in one period. A period without any, and without lag, is not kept."""

    at_s: int
    """The end of the period, which is a multiple of PERIOD_S on every node."""
    requests: int = 0
    errors: int = 0
    latency: tuple[int, ...] = ()
    replica_lag_ms: int = 0
    remote_lag_ms: int = 0


@dataclass(frozen=True, slots=True)
class History:
    events: tuple[Event, ...] = ()
    traffic: tuple[Traffic, ...] = ()


def lags_ms(report: NodeReport) -> tuple[int, int]:
    """Return the lag of the slowest replica, and that of the slowest remote datacenter."""
    replica_ms = max((row.lag_ms for row in report.replicas), default=0)
    return replica_ms, max((row.oldest_ms for row in report.lags), default=0)


def traffic_between(before: NodeReport, now: NodeReport, at_s: int, highest_lags_ms: Sequence[int]) -> Traffic:
    latency = tuple(max(new - old, 0) for new, old in zip_longest(now.latency, before.latency, fillvalue=0))
    requests, errors = max(now.requests - before.requests, 0), max(now.errors - before.errors, 0)
    return Traffic(at_s, requests, errors, latency if any(latency) else (), *highest_lags_ms)


def history_document(histories: Mapping[str, History], missing: Sequence[str], now_s: float) -> dict[str, Any]:
    """`histories` is keyed by the nodes' addresses. `missing` are the nodes that have not given theirs."""
    periods: dict[int, list[Traffic]] = {}
    for one in (one for history in histories.values() for one in history.traffic if one.at_s > now_s - KEPT_S):
        periods.setdefault(one.at_s, []).append(one)
    ends_s = range(min(periods), int(now_s) + 1, PERIOD_S) if periods else ()
    return {
        "time_s": now_s,
        "events": timeline.merged({address: history.events for address, history in histories.items()}),
        "period_s": PERIOD_S,
        "traffic": [_period(at_s, periods.get(at_s, ())) for at_s in ends_s],
        "latency_bounds_s": BOUNDS_S,
        "nodes_missing": list(missing),
    }


def _period(at_s: int, nodes: Sequence[Traffic]) -> dict[str, Any]:
    return {
        "at_s": at_s,
        "requests": sum(one.requests for one in nodes),
        "errors": sum(one.errors for one in nodes),
        "latency": list(map(sum, zip_longest(*(one.latency for one in nodes), fillvalue=0))),
        "replica_lag_ms": max((one.replica_lag_ms for one in nodes), default=0),
        "remote_lag_ms": max((one.remote_lag_ms for one in nodes), default=0),
    }
