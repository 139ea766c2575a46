"""A played cluster, and clients of both kinds for it."""

import contextlib

import pytest
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.kit.load.either_client import KINDS, opened
from tests.unit.client.played_nodes import PlayedCluster


@pytest.fixture
def played():
    """Racks a, b and c of two nodes; its datacenter's name is in none of them."""
    cluster = PlayedCluster()
    for rack in "abc":
        cluster.add_rack("here", rack)
    yield cluster
    for node in cluster.nodes:
        node.stop()


@pytest.fixture(params=KINDS)
def connect(request, played):
    """Makes clients of one kind, in rack a; they ask no HTTP port that the test has not named."""
    usual = {"rack": "a", "retry": Retry(NoBackoff(), 3), "admin_port": 0, "manager_port": 0, "primed_connections": 0}
    with contextlib.ExitStack() as stack:

        def made(url=None, **options):
            url = url or "dyno://" + ",".join(node.address for node in played.nodes)
            return stack.enter_context(opened(request.param, url, **usual | options))

        yield made
