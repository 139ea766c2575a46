"""What stands around operations and attempts. `dyno_N` in a name is that defect of Netflix' Java client."""

import base64
import gzip

import pytest
import redis
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import CollectorRegistry

from dynomite_mp.client import DynoRedis, ThrottledError, UnknownOutcomeError
from dynomite_mp.client import asyncio as for_asyncio
from dynomite_mp.client.calls import Call
from dynomite_mp.client.exporters import PrometheusCollector, export_to_opentelemetry
from dynomite_mp.client.interceptors.compression import Compression
from dynomite_mp.client.interceptors.dual_write import DualWrite
from dynomite_mp.client.interceptors.faults import FaultInjection
from dynomite_mp.client.interceptors.limits import AdaptiveShedding, ConcurrencyLimit, Quota
from dynomite_mp.client.interceptors.watching import SlowLog, Tracing
from dynomite_mp.client.runtime import finish, nothing
from tests.unit.client.played_nodes import PlayedCluster

LONG = "a long text, " * 1000


def refusal(interceptor, *args, proceed=nothing, times=1, application=""):
    try:
        finish(interceptor(Call(args[0], [(args, {})] * times, None, application=application), proceed))
    except ThrottledError as error:
        return error.retry_after
    return 0


def test_a_plain_function_is_for_sync_clients(played):
    seen = []

    def noting(call, proceed):
        seen.append((call.name, call.keys, call.host and call.host.rack))
        return proceed()

    with DynoRedis("127.0.0.1", played.nodes[0].port, interceptors=[noting], attempt_interceptors=[noting]) as client:
        assert client.incr("k") == 1
    assert seen == [("INCRBY", ["k"], None), ("INCRBY", ["k"], "a")]
    with pytest.raises(TypeError, match="async def"):
        for_asyncio.DynoRedis(interceptors=[noting])


@pytest.mark.parametrize("decodes", [False, True])
def test_dyno_10_values_are_compressed_in_every_form(played, connect, decodes):
    client = connect(interceptors=[Compression()], decode_responses=decodes)
    values = {"long": LONG, "short": "v", "dyno:zlib:": "dyno:zlib:eJwDAAAAAAE=", "H4sI": "H4sI"}
    wanted = [value if decodes else value.encode() for value in values.values()]
    client.mset(values)
    assert client.mget(list(values)) == wanted
    assert len(played.data[b"long"]) < 500 and played.data[b"short"] == b"v"
    for transaction in (False, True):
        assert client.pipeline(transaction).set("k", LONG).get("k").execute() == [True, wanted[0]]
        assert len(played.data[b"k"]) < 500


def test_what_dyno_has_compressed_is_read(played, connect):
    text = base64.b64encode(gzip.compress(base64.b64encode(LONG.encode())))
    played.data = {b"text": text, b"bytes": gzip.compress(LONG.encode()), b"other": b"H4sIx", b"cut": text[:40]}
    found = connect(interceptors=[Compression()]).mget(list(played.data))
    assert found == [LONG.encode(), LONG.encode(), b"H4sIx", text[:40]]


def test_a_quota_refuses_for_longer_and_longer():
    now = [0.0]
    quota = Quota(100, application="shop", commands=["set"], key_prefix="cart:", clock=lambda: now[0])
    waits = [refusal(quota, "SET", "cart:1", "v", application="shop") for _ in range(13)]
    assert waits == pytest.approx([0] * 10 + [0.01, 0.02, 0.04])
    assert not refusal(quota, "GET", "cart:1", application="shop") + refusal(quota, "SET", "cart:1", "v")
    assert not refusal(quota, "SET", b"other", "v", application="shop")
    now[0] += 60
    assert not refusal(quota, "SET", "cart:1", "v", application="shop", times=210)
    assert refusal(quota, "SET", "cart:1", "v", application="shop") == pytest.approx(2.01)
    assert not issubclass(ThrottledError, redis.ConnectionError)


def test_a_limit_of_what_is_under_way():
    limit, inner = ConcurrencyLimit(1), []

    async def another():
        inner.append(refusal(limit, "GET", "k"))

    assert not refusal(limit, "GET", "k", proceed=another) + refusal(limit, "GET", "k") and inner[0] > 0


def test_shedding_follows_the_replies():
    now, takes_s = [0.0], [0.2]
    shedding = AdaptiveShedding(seed=1, clock=lambda: now[0])

    async def reply():
        now[0] += takes_s[0]

    assert not any(refusal(shedding, "BLPOP", "k", 0, proceed=reply) for _ in range(50))
    assert sum(bool(refusal(shedding, "GET", "k", proceed=reply)) for _ in range(200)) > 150
    takes_s[0] = 0.04
    assert not any([refusal(shedding, "GET", "k", proceed=reply) for _ in range(600)][-100:])


def test_faults_come_again_with_their_seed(connect):
    def failures(seed):
        fault = FaultInjection(command="get", key="a*", probability=0.5, error=redis.TimeoutError, seed=seed)
        client, found = connect(interceptors=[fault]), []
        for number in range(20):
            client.get("b"), client.set("a", 1)
            try:
                client.get("a")
            except redis.TimeoutError:
                found.append(number)
        return found

    assert failures(1) == failures(1) != failures(2)


def test_a_fault_of_an_attempt_is_failed_over(played, connect):
    assert connect(attempt_interceptors=[FaultInjection(rack="a", error=redis.ConnectionError)]).incr("k") == 1
    assert played.asked()[0].rack != "a"
    client = connect(attempt_interceptors=[FaultInjection(rack="a", drops_reply=True)])
    with pytest.raises(UnknownOutcomeError):
        client.incr("k")
    assert client.get("k") == b"2"


def test_slow_ones_are_noted_without_their_values(connect, caplog):
    slow = SlowLog(0.5)
    client = connect(interceptors=[slow, FaultInjection(command="SET", delay_s=0.5)])
    client.set("k", "secret")
    assert [(one.name, one.keys) for one in slow.entries] == [("SET", ("k",))]
    assert "SET" in caplog.text and "secret" not in caplog.text


def test_spans_of_attempts_stand_below_their_operation(connect):
    spans, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    tracing = [Tracing(provider)]
    connect(interceptors=tracing, attempt_interceptors=tracing).mget([f"k{number}" for number in range(20)])
    *attempts, whole = spans.get_finished_spans()
    assert [(one.parent.span_id, one.attributes["dyno.rack"]) for one in attempts] == [(whole.context.span_id, "a")] * 2


def test_dyno_11_the_shadow_gets_the_dialled_keys_and_may_be_away(played, connect):
    other = PlayedCluster()
    (node,) = other.add_rack("d", "r", [0])
    with DynoRedis("127.0.0.1", node.port, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)) as shadow:
        dual = DualWrite(shadow, 50)
        client = connect(interceptors=[dual])
        for number in range(40):
            client.incr(f"k{number}"), client.pipeline().get("k0").incr(f"k{number}").execute()
        dual.flush()
        assert len(played.data) == 40 and 10 < len(other.data) < 30 and set(other.data.values()) == {b"2"}
        assert {words[0] for words in node.heard} == {b"INCRBY"}
        node.stop()
        dual.percent = 100
        assert client.incr("k0") == 3
        dual.flush()
        assert dual.counts["failed"] == 1


def test_statistics_are_exported(connect):
    client, registry, reader = connect(), CollectorRegistry(), InMemoryMetricReader()
    registry.register(PrometheusCollector(client, "shop"))
    export_to_opentelemetry(client, meter_provider=MeterProvider([reader]))
    client.get("k"), client.get("k")
    assert client.stats()["ops"]["GET"]["lat990"] >= client.stats()["ops"]["GET"]["latMean"] > 0
    assert registry.get_sample_value("dyno_operation_success_total", {"application": "shop", "operation": "GET"}) == 2
    metrics = {one.name: one.data for one in reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics}
    assert metrics["dyno.pool.operation_success"].data_points[0].value == 2
    assert len(metrics["dyno.host.up"].data_points) == 6
