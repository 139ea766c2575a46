"""Which contenders meet under which loads, and the figures that are wanted of the node.

A scenario is a row of SCENARIOS; a goal says: this figure of the node, divided by the same figure of that contender, is
at most this. Goals beyond a contender that is missing are not judged.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from tests.bench import bullmq, celery_load
from tests.bench.clusters import NODE, REDIS_REPLICAS, Layout
from tests.bench.redis_benchmark import KEYSPACE, Load
from tests.bench.relay import RELAY


@dataclass(frozen=True)
class Goal:
    """A wanted ratio: `figure` of the node over that of `against`, under each load in `loads`."""

    figure: str  # a field of measure.Round
    loads: tuple[str, ...]
    against: str
    at_most: float
    hoped: float | None = None  # what the design hopes for beyond it; printed, not judged


@dataclass(frozen=True)
class Part:
    """Loads on the same contenders: single nodes, or clusters of one layout."""

    loads: tuple[Load, ...]
    layout: Layout | None = None


@dataclass(frozen=True)
class Scenario:
    """Contenders, loads and goals."""

    name: str
    what: str
    peers: tuple[str, ...]
    parts: tuple[Part, ...]
    goals: tuple[Goal, ...]

    @property
    def loads(self) -> list[Load]:
        return [load for part in self.parts for load in part.loads]

    def with_loads(self, pattern: str) -> Scenario:
        parts = [
            Part(tuple(one for one in part.loads if re.search(pattern, one.name)), part.layout) for part in self.parts
        ]
        return replace(self, parts=tuple(part for part in parts if part.loads))


PLAIN = ("GET", "SET")
PIPELINED = ("GET -P 16", "SET -P 16")
ALONE = ("GET -c 1", "SET -c 1")

SINGLE_LOADS = (
    Load("SET", "SET", 50, 1, 100_000, 20_000),
    Load("GET", "GET", 50, 1, 100_000, 20_000),
    Load("SET -P 16", "SET", 50, 16, 2_000_000, 80_000),
    Load("GET -P 16", "GET", 50, 16, 2_000_000, 80_000),
    Load("SET -c 1", "SET", 1, 1, 20_000, 4_000),
    Load("GET -c 1", "GET", 1, 1, 20_000, 4_000),
)

TLS_LOADS = tuple(replace(load, name=f"{load.name}, TLS", is_tls=True) for load in SINGLE_LOADS if load.clients > 1)

MEMCACHED_LOADS = tuple(
    Load(f"{command} {keys}".removesuffix(" 1"), command, 50, keys, requests, requests // 5, is_memcached=True)
    for keys, requests in ((1, 100_000), (16, 25_000))
    for command in ("set", "get", "get each")
    if (command, keys) != ("get each", 1)
)

ONE_PLAIN = "3 racks DC_ONE SET"
ONE_PIPELINED = "3 racks DC_ONE SET -P 16"
QUORUM_PLAIN = "3 racks DC_QUORUM SET"
FORWARDED = "1 rack of 2 GET -P 16"


def together(name: str, *lines: str, keyspace: int = KEYSPACE) -> Load:
    """Clients at each of three nodes, on the same keys."""
    return Load(name, "", 20, 1, 60_000, 12_000, lines, places=3, keyspace=keyspace)


TOGETHER_LOADS = (
    together("LPUSH with RPOP", "LPUSH queue:__rand_int__ job", "RPOP queue:__rand_int__", keyspace=20),
    together("EVAL", """EVAL "return redis.call('INCR', KEYS[1])" 1 script:__rand_int__"""),
    together("MULTI", "MULTI ; INCR unit:__rand_int__ ; EXPIRE unit:__rand_int__ 1000 ; EXEC"),
    together("LPUSH with BLPOP", "LPUSH jobs job", "BLPOP jobs 0.1"),
    together("SET NX", "SET lock:__rand_int__ owner NX", keyspace=10**9),
    together("INCR", "INCR counter:__rand_int__"),
)

REPLICATED_LOADS = (
    *(Load(name, name, 50, 1, 60_000, 20_000) for name in ("GET", "SET", "INCR")),
    *(Load(f"{name} -P 16", name, 50, 16, 400_000, 160_000) for name in ("SET", "INCR")),
    *(Load(f"{name} at a follower", name, 50, 1, 60_000, 20_000, first_place=1) for name in ("SET", "INCR")),
    *(replace(load, clients=50, places=1, requests=20_000, quick_requests=8_000) for load in TOGETHER_LOADS[1:4]),
    Load(bullmq.LINE, "", 50, 1, 3_000, 1_000, (bullmq.LINE,)),
    Load(celery_load.LINE, "", 8, 1, 3_000, 1_000, (celery_load.LINE,)),
)
FRAMEWORK_LOADS = tuple(load.name for load in REPLICATED_LOADS if load.lines)

SCRIPT_LINES = TOGETHER_LOADS[1].lines
LEADER_LOADS = (
    Load("INCR -c 1", "INCR", 1, 1, 4_000, 1_000),
    Load("EVAL -c 1", "", 1, 1, 4_000, 1_000, SCRIPT_LINES),
    Load("INCR -c 8", "INCR", 8, 1, 16_000, 4_000),
    Load("INCR -P 16", "INCR", 50, 16, 400_000, 80_000),
    Load("EVAL", "", 50, 1, 30_000, 8_000, SCRIPT_LINES),
    *(Load(name, name, 50, 1, 60_000, 12_000) for name in ("INCR", "GET", "SET")),
)
FOLLOWER_LOADS = tuple(replace(load, name=f"{load.name} at a follower", first_place=1) for load in LEADER_LOADS)

SCENARIOS = {
    "single": Scenario(
        name="single",
        what="one node in front of one datastore",
        peers=(NODE, "dynomite-c", "nutcracker", "redis"),
        parts=(Part(SINGLE_LOADS),),
        goals=(
            Goal("cpu_us", PLAIN, "dynomite-c", 0.70, 0.65),
            Goal("cpu_us", PLAIN, "redis", 1.05, 1.0),
            Goal("cpu_us", PLAIN, "nutcracker", 0.85),
            Goal("cpu_us", PIPELINED, "dynomite-c", 0.30, 0.25),
            Goal("cpu_us", PIPELINED, "nutcracker", 0.35),
            Goal("added_ms", ALONE, "dynomite-c", 1.0),
            Goal("p99_ms", PLAIN, "dynomite-c", 1.0),
        ),
    ),
    "cluster": Scenario(
        name="cluster",
        what="clusters, every node in front of a datastore of its own",
        peers=(NODE, "dynomite-c"),
        parts=(
            Part(
                (
                    Load(ONE_PLAIN, "SET", 50, 1, 50_000, 10_000),
                    Load(ONE_PIPELINED, "SET", 50, 16, 200_000, 40_000),
                    Load("3 racks DC_ONE INCR", "INCR", 50, 1, 50_000, 10_000),
                ),
                Layout("3 racks DC_ONE", (1, 1, 1), "DC_ONE"),
            ),
            Part(
                (
                    Load(QUORUM_PLAIN, "SET", 50, 1, 50_000, 10_000),
                    Load("3 racks DC_QUORUM INCR", "INCR", 50, 1, 50_000, 10_000),
                    Load("3 racks DC_QUORUM DEL", "", 50, 1, 50_000, 10_000, ("DEL key:__rand_int__",)),
                ),
                Layout("3 racks DC_QUORUM", (1, 1, 1), "DC_QUORUM"),
            ),
            Part(
                (Load(FORWARDED, "GET", 50, 16, 200_000, 40_000),),
                Layout("1 rack of 2 nodes", (2,), "DC_ONE"),
            ),
        ),
        goals=(
            Goal("coordinator_cpu_us", (ONE_PLAIN,), "dynomite-c", 0.65, 0.60),
            Goal("cpu_us", (ONE_PIPELINED,), "dynomite-c", 0.25, 0.20),
            Goal("cpu_us", (QUORUM_PLAIN,), "dynomite-c", 0.65, 0.60),
            Goal("cpu_us", (FORWARDED,), "dynomite-c", 0.35, 0.30),
        ),
    ),
    "replicas": Scenario(
        name="replicas",
        what="three racks beside a Redis primary with two replicas; CPU of nodes and datastores together",
        peers=(NODE, REDIS_REPLICAS),
        parts=(Part(REPLICATED_LOADS, Layout("3 racks DC_ONE", (1, 1, 1), "DC_ONE", counts_stores=True)),),
        goals=(
            Goal("cpu_us", ("GET", "SET", "INCR"), REDIS_REPLICAS, 1.2),
            Goal("cpu_us", ("SET -P 16", "INCR -P 16"), REDIS_REPLICAS, 1.5),
            Goal("cpu_us", FRAMEWORK_LOADS, REDIS_REPLICAS, 2.0),
        ),
    ),
    "relay": Scenario(
        name="relay",
        what="three racks beside the same design in plain C; CPU of nodes and datastores together",
        peers=(NODE, RELAY),
        parts=(Part(LEADER_LOADS + FOLLOWER_LOADS, Layout("3 racks DC_ONE", (1, 1, 1), "DC_ONE", counts_stores=True)),),
        goals=(
            *(Goal(figure, ("INCR -c 1", "EVAL -c 1"), RELAY, 1.5) for figure in ("cpu_us", "p50_ms")),
            Goal("cpu_us", ("INCR -c 8", "INCR -P 16", "EVAL"), RELAY, 1.3),
            Goal("cpu_us", ("INCR", "GET", "SET"), RELAY, 1.0),
        ),
    ),
    "tls": Scenario(
        name="tls",
        what="clients with TLS; one node in front of one datastore",
        peers=(NODE, "redis"),
        parts=(Part(TLS_LOADS),),
        goals=(Goal("cpu_us", ("GET, TLS",), "redis", 1.2),),
    ),
    "memcached": Scenario(
        name="memcached",
        what="one node in front of one memcached; 16 keys are one request",
        peers=(NODE, "nutcracker", "memcached"),
        parts=(Part(MEMCACHED_LOADS),),
        goals=(
            Goal("cpu_us", ("set", "get"), "nutcracker", 0.70),
            Goal("cpu_us", ("set 16", "get 16", "get each 16"), "nutcracker", 0.35),
        ),
    ),
    "together": Scenario(
        name="together",
        what="clients at every node at once; CPU of nodes and datastores together",
        peers=(NODE, "redis"),
        parts=(Part(TOGETHER_LOADS, Layout("3 racks DC_ONE", (1, 1, 1), "DC_ONE", counts_stores=True)),),
        goals=(),
    ),
}
