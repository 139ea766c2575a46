"""The short form of `make accept TOPIC=contract`, without faults."""

import shutil

import pytest

from tests.kit.cluster import LAYOUTS, is_memcached
from tests.kit.faults import running_stage
from tests.kit.load import memcache_history
from tests.kit.load.disk_store import giving_datastore
from tests.kit.operations import Outcome
from tests.kit.scenarios.contract import SETTINGS, Plan, run

WORKLOADS = ("registers", "counters", "queues", "hashes", "transactions")  # those without a duration to assert


@pytest.fixture(scope="module", params=["valkey", "memcached", "lmdb", "rocksdb"])
def stage(request):
    if request.param == "memcached" and shutil.which("memcached") is None:
        pytest.skip("needs memcached")
    with giving_datastore(request.param) as giving, running_stage(LAYOUTS["1x3"], prepare=giving, **SETTINGS) as made:
        made.cluster.wait_leading()
        yield made


@pytest.mark.parametrize("level", ["DC_QUORUM", "DC_ONE"])
def test_clients_at_all_nodes_get_a_valid_history(stage, level):
    is_cache = is_memcached(stage.cluster.nodes[0])
    workloads = [name for name in WORKLOADS if name in memcache_history.WORKLOADS or not is_cache]
    report = run(stage, Plan(1.5, level, workloads=workloads, longest_fault_s=0.5, calm_s=0.1))
    assert sum(op.outcome is Outcome.REPLY for op in report.history) > 50
    assert [*map(str, report.violations), *report.stuck, *report.differences] == []
