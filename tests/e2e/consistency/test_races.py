"""Writes of several clients through several nodes to the same keys: nothing is counted twice, the last one wins."""

from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for
from tests.kit.scenarios import clock_skew, races


def test_counters_are_exact_and_nobody_gets_an_error() -> None:
    """That all replicas are equal in the end, too, is what the acceptance script measures."""
    outcome = races.run(4000, kills=False, settle_s=0)
    assert not outcome.errors
    assert not outcome.wrong_counts


def test_the_last_write_wins_whatever_the_clocks_say() -> None:
    outcome = clock_skew.run(400, 3000)
    assert (outcome.wrong_here, outcome.wrong_there) == (0, 0), outcome.examples
    assert not outcome.examples


def test_increments_through_every_io_worker_reach_the_other_datacenter() -> None:
    layout = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}
    keys = [f"count:{number}" for number in range(40)]
    with running_cluster(layout, io_workers=2) as cluster:
        clients = [node.connect() for node in cluster.nodes for _ in range(3)]
        for client in clients:
            assert all(isinstance(client.call("INCR", key), int) for key in keys)
        for node in cluster.nodes:
            with node.store() as store:
                wait_for(lambda store=store: store.call("MGET", *keys) == [b"%d" % len(clients)] * len(keys), 10)
        for client in clients:
            client.close()
