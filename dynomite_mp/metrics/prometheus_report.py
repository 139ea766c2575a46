"""The part of `/metrics` that comes from the node's health report: its datastore, its disk, and the ring's coverage.

It also has the latency of each command. Like `prometheus`, it imports prometheus_client.
"""

from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from dynomite_mp.metrics.report import NodeReport
from dynomite_mp.metrics.samples import BOUNDS_S, Latency

PREFIX: Final = "dynomite_mp_"
USAGE_METRICS: Final = (
    (GaugeMetricFamily, "used_bytes", "used_memory_bytes", "memory that counts towards the datastore's limit"),
    (GaugeMetricFamily, "max_bytes", "max_memory_bytes", "the datastore's memory limit; 0 if it has none"),
    (GaugeMetricFamily, "machine_bytes", "machine_memory_bytes", "memory of its machine or container; 0 if unknown"),
    (GaugeMetricFamily, "evicts", "evicts", "1 if the datastore evicts keys at its memory limit"),
    (GaugeMetricFamily, "keys", "keys", "keys in all databases of the datastore"),
    (CounterMetricFamily, "evicted_keys", "evicted_keys", "keys that the datastore has evicted"),
    (CounterMetricFamily, "expired_keys", "expired_keys", "keys that have expired in the datastore"),
    (CounterMetricFamily, "hits", "hits", "lookups that found their key, those of replication included"),
    (CounterMetricFamily, "misses", "misses", "lookups that did not find their key, those of replication included"),
)


def report_metrics(
    report: NodeReport, dc: str, coverage: Mapping[str, float], latencies: Mapping[str, Latency]
) -> Iterator[Metric]:
    build = GaugeMetricFamily(PREFIX + "build_info", "always 1; the label gives the version", labels=("version",))
    build.add_metric((report.version,), 1)
    doc = "share of the datacenter's token ring with at least `one`, a `majority` or `all` of its replicas working"
    covered = GaugeMetricFamily(PREFIX + "ring_coverage_ratio", doc, labels=("dc", "replicas"))
    for level, share in coverage.items():
        covered.add_metric((dc, level), share)
    yield from (build, covered, _command_durations(latencies), *_datastore(report))
    yield GaugeMetricFamily(PREFIX + "disk_free_bytes", "free space on the disk of data_dir", report.disk_free_bytes)
    yield GaugeMetricFamily(PREFIX + "disk_size_bytes", "size of the disk of data_dir", report.disk_bytes)


def _datastore(report: NodeReport) -> Iterator[Metric]:
    usage = report.datastore
    doc = "1 if the datastore answered this scrape within a second"
    yield GaugeMetricFamily(PREFIX + "datastore_responsive", doc, usage is not None)
    if usage is not None:
        doc = "0 while the datastore is loading, read-only, or cannot write to its disk"
        yield GaugeMetricFamily(PREFIX + "datastore_writable", doc, not usage.refusal)
        for family, field, name, doc in USAGE_METRICS:
            yield family(f"{PREFIX}datastore_{name}", doc, getattr(usage, field))


def _command_durations(latencies: Mapping[str, Latency]) -> Metric:
    doc = "latency of this node's clients by command; it includes the wait of a blocking command"
    family = HistogramMetricFamily(PREFIX + "command_duration_seconds", doc, labels=("command",))
    bounds = [*map(repr, BOUNDS_S), "+Inf"]
    for command, latency in latencies.items():
        buckets = list(zip(bounds, accumulate(latency.buckets), strict=True))
        family.add_metric((command,), buckets=buckets, sum_value=latency.sum_ns / 1e9)
    return family
