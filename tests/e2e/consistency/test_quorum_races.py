"""At quorum levels a write whose reply tells something has one order: of several clients one is the one."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kit.cluster import Cluster, running_cluster

RACES = 50
LEVELS = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, **LEVELS) as running:
        yield running


@pytest.mark.parametrize(
    ("before", "race"),
    [
        (("SET", 1), ("DEL",)),
        (("SET", 1), ("UNLINK",)),
        (("ZADD", 1, "m"), ("ZREM", "m")),
        (("RPUSH", "m"), ("LREM", 0, "m")),
        (None, ("SADD", "m")),
        (None, ("SETNX", "m")),
    ],
    ids=lambda words: words[0].lower() if words else "new",
)
def test_one_client_is_told_that_it_was_the_one(cluster: Cluster, before: tuple[object, ...], race: tuple) -> None:
    clients = [node.connect() for node in cluster.nodes]
    start = threading.Barrier(len(clients))
    keys = [f"{race[0]}:{number}" for number in range(RACES)]
    if before:
        for key in keys:
            clients[0].call(before[0], key, *before[1:])
    told: list[list[object]] = [[] for _ in clients]

    def run(place: int) -> None:
        for key in keys:
            start.wait(10)
            told[place].append(clients[place].call(race[0], key, *race[1:]))

    threads = [threading.Thread(target=run, args=(place,)) for place in range(len(clients))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [sorted(replies) for replies in zip(*told, strict=True)] == [[0, 0, 1]] * RACES
    cluster.wait_quiet()
    assert not cluster.replica_problems()


def test_fractions_add_up_alike_in_every_rack(cluster: Cluster) -> None:
    def run(place: int) -> None:
        step = (0.1, 1e15, 1 / 3)[place]
        with cluster.nodes[place].connect() as client:
            client.call("dyno_config:conn_consistency", "DC_ONE")
            for number in range(RACES):
                client.call(*(("INCRBYFLOAT", f"mixed:{number}", "0.5") if place else ("INCR", f"mixed:{number}")))
                assert float(client.call("ZINCRBY", "scores", str(step), "m")) > 0
                assert float(client.call("HINCRBYFLOAT", "fields", "f", str(step))) > 0

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(run, range(3)))
    cluster.wait_equal()
