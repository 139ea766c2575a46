"""DynoRedis beside redis-py's RedisCluster and plain Redis, at the same three nodes; rounds are interleaved."""

from __future__ import annotations

import asyncio
import inspect
import statistics
import time
from collections.abc import Sequence
from typing import Any

import redis
import redis.asyncio

from dynomite_mp import client as for_sync
from dynomite_mp.client import asyncio as for_asyncio
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.client_routing import with_slots

TOPIC = "client"
TITLE = "no slower than RedisCluster; batches beside its pipelines"
ALONE = True
KEYS = [f"key:{number}" for number in range(1000)]
BATCH_TIMES = 3
CONTENDERS = {
    "sync": {"DynoRedis": for_sync.DynoRedis, "RedisCluster": redis.RedisCluster, "Redis": redis.Redis},
    "asyncio": {
        "DynoRedis": for_asyncio.DynoRedis, "RedisCluster": redis.asyncio.RedisCluster, "Redis": redis.asyncio.Redis,
    },
}  # fmt: skip


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def one_by_one(client: Any) -> None:
    for key in KEYS[:500]:
        await done(client.set(key, "value"))
        assert await done(client.get(key)) == b"value"


async def in_a_batch(client: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    for key in KEYS[:500]:
        pipeline.set(key, "value").get(key)
    assert await done(pipeline.execute()) == [True, b"value"] * 500


async def measured(kinds: dict[str, Any], host: str, work: Any, rounds: int) -> dict[str, tuple[float, float]]:
    """Microseconds for a command: of the clock, and of the client's CPU."""
    clients = {name: kind(host=host, port=CLIENT_PORT) for name, kind in kinds.items()}
    samples: dict[str, list[tuple[float, float]]] = {name: [] for name in clients}
    for _ in range(rounds + 1):
        for name, client in clients.items():
            began_s, cpu_s = time.perf_counter(), time.process_time()
            await work(client)
            samples[name].append(((time.perf_counter() - began_s) * 1000, (time.process_time() - cpu_s) * 1000))
    for client in clients.values():
        await done(getattr(client, "aclose", client.close)())
    return {name: tuple(map(statistics.median, zip(*own[1:], strict=True))) for name, own in samples.items()}


def main(argv: Sequence[str]) -> int:
    findings, rounds = Findings(), 5 if options(argv, TITLE).short else 31
    with with_slots({"dc1": {"r1": "ooo"}}) as cluster:
        for kind, kinds in CONTENDERS.items():
            for work in (one_by_one, in_a_batch):
                found = asyncio.run(measured(kinds, cluster.nodes[0].host, work, rounds))
                times = found["RedisCluster"][0] / found["DynoRedis"][0]
                each = "; ".join(f"{name} {clock:.1f} us (CPU {cpu:.1f})" for name, (clock, cpu) in found.items())
                findings.goal(times >= 1, f"{kind}, {work.__name__}: {times:.2f} x as fast as RedisCluster: {each}")
                if work is in_a_batch and times < BATCH_TIMES:
                    most = found["RedisCluster"][0] / found["Redis"][1]
                    print(f"     not {BATCH_TIMES} x: redis-py's own pipeline, by its CPU alone, is {most:.2f} x")
    return findings.code
