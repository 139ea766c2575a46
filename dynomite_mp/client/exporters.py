"""A client's statistics for Prometheus and for OpenTelemetry; they are read when somebody asks."""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from dynomite_mp.client.stats import COUNTERS

GAUGES: Final = ("ConnectionBusy", "ConnectionOpen", "HostCount", "HostUpCount", "HostDownCount")
QUANTILES: Final = {"lat500": "0.5", "lat990": "0.99", "lat999": "0.999"}


class Counting(Protocol):
    def stats(self) -> dict[str, Any]: ...


class Family(NamedTuple):
    is_counter: bool
    samples: list[tuple[dict[str, str], float]]


def families(client: Counting, application: str) -> dict[str, Family]:
    """By names such as `pool.num_failover`."""
    stats, own = client.stats(), {"application": application}
    found = {
        "pool." + re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower(): Family(name in COUNTERS, [(own, stats["pool"][name])])
        for name in (*COUNTERS, *GAUGES)
    }
    hosts = [(own | {"host": address, "rack": one["rack"]}, one) for address, one in stats["hosts"].items()]
    found["host.up"] = Family(False, [(labels, one["state"] == "ACTIVE") for labels, one in hosts])
    for name in ("success", "error"):
        found[f"host.{name}"] = Family(True, [(labels, one[name]) for labels, one in hosts])
    operations = [(own | {"operation": name}, one) for name, one in stats["ops"].items()]
    for name in ("success", "error"):
        found[f"operation.{name}"] = Family(True, [(labels, one[name.upper()]) for labels, one in operations])
    found["operation.latency_seconds"] = Family(
        False,
        [(labels | {"quantile": at}, one[name] / 1e6) for labels, one in operations for name, at in QUANTILES.items()],
    )
    return found


class PrometheusCollector:
    """For `prometheus_client.REGISTRY.register`; the names begin with `dyno_`."""

    def __init__(self, client: Counting, application: str = "dyno") -> None:
        self._families = partial(families, client, application)

    def collect(self) -> Iterator[Any]:
        from prometheus_client import Metric

        for dotted, family in self._families().items():
            name = "dyno_" + dotted.replace(".", "_")
            metric = Metric(name, dotted, "counter" if family.is_counter else "gauge")
            for labels, value in family.samples:
                metric.add_sample(name + "_total" * family.is_counter, labels, float(value))
            yield metric


def export_to_opentelemetry(client: Counting, application: str = "dyno", meter_provider: Any = None) -> None:
    """The names begin with `dyno.`."""
    from opentelemetry import metrics

    def observed(name: str, _options: Any) -> list[Any]:
        samples = families(client, application)[name].samples
        return [metrics.Observation(float(value), labels) for labels, value in samples]

    meter = metrics.get_meter("dynomite_mp.client", meter_provider=meter_provider)
    for name, family in families(client, application).items():
        create: Any = meter.create_observable_counter if family.is_counter else meter.create_observable_gauge
        create(f"dyno.{name}", [partial(observed, name)])
